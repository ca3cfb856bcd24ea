using System.ComponentModel.DataAnnotations.Schema;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Edge;
using Skein.Export.Tests.Models;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Export.Tests.Edge;

/// <summary><see cref="EdgePredictor"/> gives records and dictionaries the results that the model folder gives a CSV file.</summary>
[Trait("Platform", "x64")]
public sealed class RecordPredictionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-records-").FullName;

    private enum Level { Low, High }

    private enum Planet { Mars, Venus }

    private string Onnx => Path.Combine(folder, "model.onnx");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Every_type_of_column_and_every_missing_marker_is_read_as_in_a_file()
    {
        string run = MessyTable.SaveRun(Path.Combine(folder, "run"), MessyTable.Write(folder, "train.csv", 200), "kind");
        await ModelExporter.ExportAsync(run, Onnx);
        string[] names = ["prediction", "0.weight", "color é", "paid", "when", "dna", "note", "embedding", "price"];
        string[][] cells =
        [
            ["0.25", "17", "grün", "yes", "2021-03-04T05:00:00", "ACGTTGCA", "Where is my CARD?", "[0.5 3]", "200000.5"],
            ["0.5", "900", "mauve", "n", "2022-01-01", "acgN", "unknown words", "[0.25 1]", "800000"],
            .. ((string[])["", "NA", "N/A", "null", "NaN", "#DIV/0!", "\\N"])
                .Select(marker => Array.ConvertAll(names, name => name == "price" ? "300000" : marker)),
        ];
        Messy[] records =
        [
            new(0.25f, 17, "grün", true, new(2021, 3, 4, 5, 0, 0), "ACGTTGCA", "Where is my CARD?", [0.5f, 3], 200000.5m),
            new(0.5f, 900, "mauve", false, new(2022, 1, 1), "acgN", "unknown words", [0.25f, 1], 800000),
            new(null, null, null, null, null, null, null, null, 300000),
            new(float.NaN, null, "NA", null, null, "NA", "NA", [], 300000),
        ];
        string data = Path.Combine(folder, "new.csv");
        await File.WriteAllLinesAsync(data, cells.Prepend(names).Select(static row => string.Join(',', row)));
        using var original = (TablePredictor)TrainedModel.LoadPredictor(run);
        RowPrediction[] expected = [.. original.Predict(Table.Open(data))];
        Dictionary<string, object?>[] rows =
            [.. cells.Select(row => names.Zip(row).ToDictionary(static cell => cell.First, static cell => (object?)cell.Second))];

        using var untyped = EdgePredictor.Open(Onnx);
        using var typed = EdgePredictor.Open<Messy>(Onnx);

        AssertSame(expected, untyped.PredictMany(rows));
        AssertSame(expected, [.. rows.Select(row => untyped.Predict(row))]);
        AssertSame(expected[..records.Length], typed.PredictMany(records));
        AssertSame(expected[..records.Length], [.. records.Select(record => typed.Predict(record))]);
        Assert.Contains(new UnusualValue("color é", UnusualKind.Unseen), typed.Predict(records[1]).Unusual);
        Assert.Empty(typed.Predict(records[0]).Unusual);
        Assert.DoesNotContain(typed.Predict(records[3]).Unusual, static value => value.Kind == UnusualKind.Unseen);
        Messy[] bad = [records[0], records[1] with { Embedding = [1] }];
        MessageAssert.Names("row 2…embedding…2 numbers", Assert.Throws<InvalidDataException>(() => typed.PredictMany(bad)).Message);
        rows[0]["paid"] = 5;
        MessageAssert.Names("paid…'5'", Assert.Throws<InvalidDataException>(() => untyped.Predict(rows[0])).Message);

        void AssertSame(RowPrediction[] truth, IReadOnlyList<Prediction> actual)
        {
            Assert.Equal(truth.Select(static row => row.Label), actual.Select(static row => row.Label));
            Assert.Equal(
                truth.SelectMany(static row => row.Probabilities), actual.SelectMany(row => typed.Labels.Select(l => row.Probabilities[l])),
                static (a, b) => Math.Abs(a - b) < 1e-5);
        }
    }

    [Fact]
    public async Task A_result_becomes_the_callers_type()
    {
        ServedFiles file = await ServedFiles.GetAsync("two classes");
        await File.WriteAllBytesAsync(Onnx, file.Content);
        using var model = EdgePredictor.Open<Sale>(Onnx);

        Verdict verdict = model.Predict<Verdict>(ServedFiles.Sale);

        Assert.Equal(file.Expected.Label, $"{verdict.Prediction}");
        Assert.Equal(file.Expected.Probabilities[model.Labels.ToList().IndexOf("High")], verdict.ProbabilityHigh, 1e-5);
        Assert.Throws<InvalidDataException>(() => model.Predict<Planet>(ServedFiles.Sale));
    }

    [Fact]
    public async Task Members_that_are_absent_or_cannot_hold_their_columns_are_all_named()
    {
        await File.WriteAllBytesAsync(Onnx, (await ServedFiles.GetAsync("first")).Content);

        MessageAssert.Names("model.onnx…Verdict…amount…region…shop…sold_on", Refusal<Verdict>());
        MessageAssert.Names("Amount…DateTime…Region…Int32…north…Shop…Planet…SoldOn…Double", Refusal<Mistyped>());

        string Refusal<T>() => Assert.Throws<InvalidDataException>(() => EdgePredictor.Open<T>(Onnx)).Message;
    }

    [Fact]
    public async Task A_disposed_predictor_throws()
    {
        await File.WriteAllBytesAsync(Onnx, (await ServedFiles.GetAsync("first")).Content);
        var model = EdgePredictor.Open<Sale>(Onnx);
        model.Dispose();

        Assert.Throws<ObjectDisposedException>(() => model.Predict(ServedFiles.Sale));
    }

    private sealed record Messy(
        float? Prediction, [property: Column("0.weight")] int? Weight, [property: Column("color é")] string? Color, bool? Paid,
        DateTime? When, string? Dna, string? Note, float[]? Embedding, decimal? Price);

    private sealed record Verdict(Level Prediction, float ProbabilityHigh);

    private sealed record Mistyped(DateTime Amount, Planet Shop, int Region, double SoldOn);
}
