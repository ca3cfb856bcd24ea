"""Compares skein train on twelve raw public exports with the same command on files cleaned with pandas.

Both runs are scored on the same rows: a fifth of those that the cleaning keeps. Needs pandas, and skein on the path or in SKEIN.

usage: raw_exports.py FOLDER [NAME...]  FOLDER holds each export of EXPORTS as NAME.csv; the runs' output is written beside it
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import pandas as pd

MAX_ROWS = 3000


@dataclass(frozen=True)
class Export:
    """A file, as OWNER/REPOSITORY/COMMIT/PATH under raw.githubusercontent.com, and its cleaning."""

    source: str
    target: str
    # The columns whose cells are replaced by their first number.
    numbers: list[str]
    decimal: str = "."
    # Numbers outside these ranges become missing. Rows without a target are dropped.
    ranges: dict[str, tuple[float, float]] = field(default_factory=dict)
    # The words that mean 0.
    zeros: list[str] = field(default_factory=list)
    categories: list[str] = field(default_factory=list)
    dropped: list[str] = field(default_factory=list)
    encoding: str = "utf-8"


EXPORTS = {
    "quikr": Export(
        "SahilMalavi/car-price-predictor/c0a9626c/quikr_car.csv",
        "Price",
        ["Price", "year", "kms_driven"],
        ranges={"Price": (1e4, 6e6), "year": (1950, 2030)},
    ),
    "laptops": Export("harshjainsk/Laptop-Price-Predictor/eff13beb/laptop_data.csv", "Price", ["Price", "Ram", "Weight"]),
    "funda": Export(
        "RedOrBlueP1ll/datamadness33/7d568d37/funda.csv",
        "Asking price",
        ["Asking price", "Asking price per m²", "Listed since", "Living area", "bathrooms", "rooms", "Plot size", "Volume in cubic meters"],
        ranges={"Asking price": (5e4, 5e6)},
        dropped=["Unnamed: 0", "url"],
    ),
    "curitiba": Export(
        "eduardoksmello/webscraping_house_sales/70eb85a2/imoveis.csv",
        "price",
        ["price"],
        decimal=",",
        ranges={"price": (3e4, 2e7)},
        encoding="latin1",
    ),
    "zap": Export(
        "lucasqueiros/imoveis_cg/24cbdcbd/imoveis.csv",
        "valor",
        ["valor", "condominio", "iptu", "floorSize", "numberOfRooms", "numberOfBathroomsTotal"],
        decimal=",",
        ranges={"valor": (3e4, 1e7), "condominio": (0, 1e4), "iptu": (0, 2e4), "floorSize": (10, 2000)},
        zeros=["isento"],
        dropped=["codigo_zapimoveis", "codigo_anunciante"],
    ),
    "suumo": Export(
        "chankein/summoSpyder/439efb24/suumo.csv",
        "賃料料",
        ["賃料料", "築年数", "階層", "管理費", "専有面積"],
        zeros=["新築", "-"],
        dropped=["詳細URL"],
        encoding="utf-16",
    ),
    "lianjia": Export("xiashen532/DataMining/4b37f4bb/ershoufang.csv", "total_list", ["total_list", "area", "price_list"]),
    "arabam": Export(
        "AliKomas/arabam-com-ml-price-prediction/ad815060/arabalar.csv",
        "Fiyat",
        ["Fiyat", "Kilometre", "Motor Hacmi", "Motor Gücü", "Ort. Yakıt Tüketimi", "Yakıt Deposu"],
        decimal=",",
        ranges={"Fiyat": (3e4, 1e7), "Kilometre": (0, 1e6)},
        dropped=["İlan No"],
    ),
    "tayara": Export(
        "iitsMahdi/Tayara_Car_Price_Prediction_/f5d8eeb6/voitures.csv",
        "Prix",
        ["Prix", "Kilometrage", "Annee", "Cylindre", "Puissance"],
        ranges={"Prix": (2000, 5e5), "Kilometrage": (0, 1e6), "Annee": (1950, 2030), "Cylindre": (0.5, 8), "Puissance": (1, 60)},
    ),
    "autoscout": Export(
        "lyesatb/projet_scraping/b8cde550/voitures.csv",
        "Prix",
        ["Prix"],
        ranges={"Prix": (500, 2e5)},
        categories=["Code Postal", "Département"],
    ),
    "otomoto": Export(
        "OpaluSunflower/eksploaracja_projekt/de8e8fa2/otomoto.csv",
        "Cena",
        ["Cena", "Przebieg", "Pojemność_skokowa", "Moc"],
        ranges={"Cena": (1000, 1e6), "Przebieg": (0, 1e6)},
        dropped=["id"],
    ),
    "hemnet": Export(
        "Nelliguns/cleaning_data/ac8a8c40/hemnet.csv",
        "sales_price",
        ["sales_price", "house_size", "property_size"],
        decimal=",",
        dropped=["address"],
    ),
}

# The options that the output names, in the first run or in the next.
ADVICE = {
    "quikr": "--skip-bad-rows",
    "funda": "--column Back_garden:category",
    "zap": "--date-order dmy",
    "arabam": "--column 'Motor Hacmi:number' --column 'Motor Gücü:number' --ignore Model",
    "tayara": "--skip-bad-rows --column Cylindre:number --missing "
    "999999999999999,111111111111111,1111111111111,210000000000,11111111111,11111111110,1111111111,305000000",
    "autoscout": "--skip-bad-rows --missing 399000",
    "otomoto": "--skip-bad-rows --missing 1626016,1097560,1050000",
    "hemnet": "--model mlp",
}


def parse_numbers(cells: pd.Series, export: Export) -> pd.Series:
    grouping = "," if export.decimal == "." else "."
    plain = cells.replace(export.zeros, "0").str.replace(f"[{grouping} \u00a0]", "", regex=True).str.replace(",", ".")
    return plain.str.extract(r"([0-9]+(?:\.[0-9]+)?(?:e\+[0-9]+)?)")[0].astype(float)


def clean(raw: pd.DataFrame, export: Export) -> pd.DataFrame:
    rows = raw.drop(columns=export.dropped).apply(lambda cells: cells.str.split().str.join(" "))
    for column in export.numbers:
        rows[column] = parse_numbers(rows[column], export)
    for column, (low, high) in export.ranges.items():
        rows[column] = rows[column].where(rows[column].between(low, high))
    for column in export.categories:
        rows[column] = "code_" + rows[column] + "_"
    return rows.dropna(subset=export.target)


def score(rows: pd.DataFrame, held_out: pd.Index, export: Export, separator: str, log: Path, *options: str) -> str:
    """Returns the test R² as a table cell."""
    skein = shlex.split(os.environ.get("SKEIN", "skein"))
    command = [*skein, "train", "train.csv", "--target", export.target, "--test-data", "test.csv", "--json", *options]
    with tempfile.TemporaryDirectory() as folder:
        rows.drop(held_out).to_csv(f"{folder}/train.csv", index=False, sep=separator, encoding=export.encoding)
        rows.loc[held_out].to_csv(f"{folder}/test.csv", index=False, sep=separator, encoding=export.encoding)
        run = subprocess.run(command, cwd=folder, check=False, capture_output=True, text=True)
    log.write_text(run.stderr + run.stdout)
    if run.returncode != 0:
        return "refused"
    metrics = json.loads(run.stdout.splitlines()[-1])["test_metrics"]
    return f"{metrics['r2']:.3f}" if "r2" in metrics else "classes"


def compare(folder: Path, name: str) -> None:
    export = EXPORTS[name]
    file = folder / f"{name}.csv"
    header = file.read_text(export.encoding).splitlines()[0]
    separator = max(",;\t", key=header.count)
    raw = pd.read_csv(file, sep=separator, encoding=export.encoding, dtype=str, keep_default_na=False)
    raw = raw.sample(min(len(raw), MAX_ROWS), random_state=0).sort_index()
    cleaned = clean(raw, export)
    held_out = cleaned.sample(frac=0.2, random_state=0).index

    advice = shlex.split(ADVICE.get(name, ""))
    reference = score(cleaned, held_out, export, ",", folder / f"{name}.cleaned.log")
    if reference == "refused":
        reference = score(cleaned, held_out, export, ",", folder / f"{name}.cleaned.log", *advice)
    first = score(raw, held_out, export, separator, folder / f"{name}.raw.log")
    advised = score(raw, held_out, export, separator, folder / f"{name}.advised.log", *advice) if advice else ""
    print(f"| {name} | {reference} | {first} | {advised} |", flush=True)


if __name__ == "__main__":
    print("| Export | Cleaned | Raw | With the named options |\n| --- | --- | --- | --- |")
    for chosen in sys.argv[2:] or EXPORTS:
        compare(Path(sys.argv[1]), chosen)
