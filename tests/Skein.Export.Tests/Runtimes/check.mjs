import * as ort from "./ort.wasm.min.mjs";

/** @typedef {{ type: string, shape: number[], values: (number | string)[] }} Input */

/** @type {Record<string, (values: (number | string)[]) => unknown>} */
const arrays = {
  float32: (values) => Float32Array.from(values, Number),
  float64: (values) => Float64Array.from(values, Number),
  int64: (values) => BigInt64Array.from(values, BigInt),
  uint8: (values) => Uint8Array.from(values, Number),
  string: (values) => values,
};

/**
 * Runs the models of cases.json in onnxruntime-web.
 * @returns {Promise<string>} JSON: for each file, its outputs or its error.
 */
export async function check() {
  ort.env.wasm.numThreads = 1;
  /** @type {{ file: string, inputs: Record<string, Input> }[]} */
  const cases = await (await fetch("cases.json")).json();
  /** @type {Record<string, unknown>} */
  const results = {};
  for (const { file, inputs } of cases) {
    try {
      const session = await ort.InferenceSession.create(file);
      const outputs = await session.run(Object.fromEntries(Object.entries(inputs).map(
        ([name, { type, shape, values }]) => [name, new ort.Tensor(type, arrays[type](values), shape)])));
      results[file] = Object.fromEntries(Object.entries(outputs).map(([name, tensor]) => [name, Array.from(tensor.data)]));
      await session.release();
    } catch (error) {
      results[file] = String(error);
    }
  }
  return JSON.stringify(results);
}
