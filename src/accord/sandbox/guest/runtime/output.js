// Node.js writes to a pipe in the background, and process.exit() loses what is not written yet. So it waits for
// each write. This file is required before each program.
for (const name of ["stdout", "stderr"]) {
    const usual = Object.getOwnPropertyDescriptor(process, name);
    const get = () => {
        Object.defineProperty(process, name, usual);
        const stream = process[name];
        stream?._handle?.setBlocking?.(true);
        return stream;
    };
    Object.defineProperty(process, name, { ...usual, get });
}
