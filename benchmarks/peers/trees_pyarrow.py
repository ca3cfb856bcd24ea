"""pyarrow with lightgbm, from a folder of CSV or Parquet files to a saved and scored model.

trees_pyarrow.py FOLDER MODEL THREADS  trains with the parameters and rounds of Skein's MODEL (trees.txt), and scores a fifth
"""

import re
import sys
from pathlib import Path

import lightgbm as lgb
import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet

folder, model, threads = Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3])
text = model.read_text(encoding="utf-8")
parameters: dict[str, object] = dict(re.findall(r"^\[(\w+): (.*)\]$", text, re.MULTILINE))
parameters.pop("categorical_feature", None)
parameters.update(num_threads=threads, verbosity=-1, objective="binary", metric="binary_logloss")
pa.set_cpu_count(threads)
table = pa.concat_tables(
    (pyarrow.csv.read_csv if file.suffix == ".csv" else pyarrow.parquet.read_table)(file) for file in sorted(folder.iterdir()))

names = [name for name in table.column_names if name not in ("id", "y")]
x, y, categories = np.empty((table.num_rows, len(names)), dtype=np.float32), table["y"].to_numpy(), []
for index, name in enumerate(names):
    column = table[name].combine_chunks()
    if pa.types.is_string(column.type):
        categories.append(index)
        column = column.dictionary_encode().indices
    x[:, index] = (column.cast(pa.int32()) if pa.types.is_date(column.type) else column).to_numpy()

# As in Skein, a tenth of the training rows decides early stopping.
draws = np.random.default_rng(0).random(len(y))
held, stopping, fitted = draws < 0.2, (draws >= 0.2) & (draws < 0.28), draws >= 0.28
training = lgb.Dataset(x[fitted], y[fitted], categorical_feature=categories)
booster = lgb.train(parameters, training, text.count("\nTree="), [training.create_valid(x[stopping], y[stopping])])
booster.save_model(model.with_name("peer.txt"))
print(((np.asarray(booster.predict(x[held], num_threads=threads)) > 0.5) == y[held]).mean())
