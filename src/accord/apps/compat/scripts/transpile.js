// Turns each file with one of the given suffixes into CommonJS without checking types, as tsx and Babel do.
const fs = require("fs");
const path = require("path");

const directories = process.env.PATH.split(":");
const tsc = directories.map((directory) => path.join(directory, "tsc")).find(fs.existsSync);
const ts = require(path.join(fs.realpathSync(tsc), "../../lib/typescript.js"));
const compilerOptions = { target: "es2022", module: "commonjs", esModuleInterop: true, experimentalDecorators: true };
const host = { getCanonicalFileName: (name) => name, getCurrentDirectory: () => "", getNewLine: () => "\n" };

for (const fileName of ts.sys.readDirectory(".", process.argv.slice(2), ["**/*.d.ts", "**/node_modules"], ["**/*"])) {
  const source = fs.readFileSync(fileName, "utf8");
  const { outputText, diagnostics } = ts.transpileModule(source, { fileName, compilerOptions, reportDiagnostics: true });
  // Jest moves jest.mock() above the imports, but only if it is spelled so.
  const code = source.includes("@jest/globals") ? outputText.replace(/\bglobals_\d+\.jest\b/g, "jest") : outputText;
  fs.writeFileSync(fileName.replace(/\.ts$/, ".js"), code);
  if (diagnostics.length) {
    process.stderr.write(ts.formatDiagnostics(diagnostics, host));
    process.exitCode = 1;
  }
}
