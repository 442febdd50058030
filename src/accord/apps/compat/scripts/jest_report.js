// Writes Jest's results to the file that SandboxFusion's clients fetch.
module.exports = (results) => {
  require("fs").writeFileSync("jest-report.json", JSON.stringify(results));
  return results;
};
