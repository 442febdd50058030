// Declares the parts of Node.js that programs use, for the TypeScript compiler. Debian has no package with
// the real type definitions, so everything here has the type "any".
declare module "*";
declare var console: any, process: any, Buffer: any, global: any, performance: any;
declare var require: any, module: any, exports: any, __dirname: string, __filename: string;
declare var URL: any, URLSearchParams: any, TextEncoder: any, TextDecoder: any, AbortController: any;
declare function setTimeout(callback: (...given: any[]) => void, ms?: number, ...given: any[]): any;
declare function setInterval(callback: (...given: any[]) => void, ms?: number, ...given: any[]): any;
declare function setImmediate(callback: (...given: any[]) => void, ...given: any[]): any;
declare function clearTimeout(timer: any): void;
declare function clearInterval(timer: any): void;
declare function clearImmediate(timer: any): void;
declare function queueMicrotask(callback: () => void): void;
declare function structuredClone<T>(value: T): T;
declare function fetch(address: any, options?: any): Promise<any>;
declare var AbortSignal: any, atob: any, btoa: any, crypto: any;

// A name of "*" cannot stand for a type, so the types that programs often name are listed.
type Buffer = any;
type URL = any;
type AbortController = any;
type AbortSignal = any;
declare namespace NodeJS {
    type Timeout = any;
    type Timer = any;
    type ErrnoException = any;
    type ReadableStream = any;
    type WritableStream = any;
}
declare module "readline" {
    type Interface = any;
    type ReadLine = any;
    const Interface: any, createInterface: any, promises: any, emitKeypressEvents: any;
    const clearLine: any, clearScreenDown: any, cursorTo: any, moveCursor: any;
}
declare module "node:readline" {
    import all = require("readline");
    export = all;
}
interface Array<T> {
    findLast(test: (value: T, index: number, all: T[]) => unknown): T | undefined;
    findLastIndex(test: (value: T, index: number, all: T[]) => unknown): number;
}
