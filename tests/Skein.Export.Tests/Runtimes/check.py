"""Checks the models of a folder's cases.json with the onnx checker, and prints their outputs in onnxruntime as JSON."""

import json
import sys
from pathlib import Path
from typing import Any

import numpy
import onnx
import onnxruntime


def run(folder: Path, case: dict[str, Any]) -> dict[str, list[Any]]:
    path = str(folder / case["file"])
    onnx.checker.check_model(path, full_check=True)
    domains = {node.domain for node in onnx.load(path).graph.node}
    assert domains <= {"", "ai.onnx.ml"}, domains
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(path, options, providers=["CPUExecutionProvider"])
    inputs = {
        name: numpy.array(tensor["values"], dtype=object if tensor["type"] == "string" else tensor["type"]).reshape(tensor["shape"])
        for name, tensor in case["inputs"].items()
    }
    results = zip(session.get_outputs(), session.run(None, inputs), strict=True)
    return {output.name: values.ravel().tolist() for output, values in results}


def main(folder: Path) -> None:
    results: dict[str, Any] = {}
    for case in json.loads((folder / "cases.json").read_text(encoding="utf-8")):
        try:
            results[case["file"]] = run(folder, case)
        except Exception as error:  # The test reports every failing model at once.
            results[case["file"]] = repr(error)
    print(json.dumps(results))


main(Path(sys.argv[1]))
