using Skein.Data;
using Skein.Data.Prediction;
using Skein.Edge;
using Skein.Edge.Inputs;
using Skein.Edge.Runtime;
using Skein.Export.Tests.Models;
using Skein.Workloads;

namespace Skein.Export.Tests.Edge;

/// <summary>Training, prediction, records and devices read the same value from a cell, or all refuse it.</summary>
[Trait("Platform", "x64")]
public sealed class OddCellTests : IDisposable
{
    private const double Missing = double.NaN, Day = 86_400;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-cells-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public Task Numbers() => CheckAsync(
        ColumnKind.Number, static row => $"{row}.5",
        ("1,234.5", 1234.5), (" 7 ", 7), ("(3)", -3), ("4-", -4), ("\u22122", -2), ("\uFF11\uFF12", 12), ("1e2", 100), ("+.5", 0.5),
        ("yes", 1), ("F", 0), ("", Missing), ("NA", Missing), ("?", Missing), ("None", Missing), ("0x10", null), ("1.2.3", null));

    [Fact]
    public Task Numbers_of_a_model_with_decimal_commas() => CheckAsync(
        ColumnKind.Number, static row => $"{row},5", ("1.234,5", 1234.5), ("2,25", 2.25), ("2.25", 2.25), ("-", Missing), ("two", null));

    [Fact]
    public Task Booleans() => CheckAsync(
        ColumnKind.Boolean, static row => row % 3 == 0 ? "yes" : "no",
        ("TRUE", 1), ("n", 0), ("1.0", 1), ("nil", Missing), ("maybe", null));

    [Fact]
    public Task Dates() => CheckAsync(
        ColumnKind.DateTime, static row => $"1970-01-{(row % 19) + 10}T00:00Z",
        ("1970-1-2", Day), ("3 Jan 1970", 2 * Day), ("04.01.1970", 3 * Day), ("1970-01-02T02:00+02:00", Day), ("NaT", Missing),
        ("02/01/1970", null), ("1970-02-30", null));

    private static double? OrNull(Func<double> read)
    {
        try
        {
            return read();
        }
        catch (InvalidDataException)
        {
            return null;
        }
    }

    private async Task CheckAsync(ColumnKind kind, Func<int, string> trained, params (string Cell, double? Value)[] cases)
    {
        string file = Path.Combine(folder, "data.csv"), onnx = Path.Combine(folder, "model.onnx");
        await File.WriteAllLinesAsync(file, Enumerable.Range(0, 60).Select(row => $"\"{trained(row)}\",{row * 7 % 59}").Prepend("x,y"));
        string run = MessyTable.SaveRun(Path.Combine(folder, "run"), file, "y", "linear");
        await ModelExporter.ExportAsync(run, onnx);
        using var original = (TablePredictor)TrainedModel.LoadPredictor(run);
        using var edge = EdgePredictor.Open<Row>(onnx);
        using var batch = new BatchTensors(edge.Untyped.Model, edge.Untyped.Outputs, rows: 1);

        Assert.All(cases, one =>
        {
            File.WriteAllLines(file, ["x,y", $"\"{one.Cell}\",1"]);
            Dictionary<string, object?> values = new() { ["x"] = one.Cell };
            Func<Rows, string, double[]> onDevice = kind == ColumnKind.DateTime ? RawInputs.Dates : RawInputs.Numbers;

            Assert.Equal(one.Value, OrNull(() => Table.Open(file).Read(new ColumnSpec("x", kind)).Single()[0].Numbers[0]));
            Assert.Equal(one.Value, OrNull(() => Rows.ReadCsv(file, null, 1).Select(rows => onDevice(rows, "x")[0]).Single()));
            Assert.Equal(one.Value, OrNull(() =>
            {
                edge.Table.Write(values, batch, 0);
                return Convert.ToDouble(batch[0]!.GetValue(0), null);
            }));
            if (kind == ColumnKind.Number)
            {
                Assert.Equal(one.Value, OrNull(() => new SeriesRecord(values, "the row", edge.Table.Reading, null).Number("x")));
            }

            double? predicted = OrNull(() => original.Predict(Table.Open(file)).Single().Value);
            Assert.Equal(one.Value is null, predicted is null);
            Assert.Equal(predicted ?? Missing, OrNull(() => edge.Predict<double>(new(one.Cell))) ?? Missing, 1e-3);
        });
    }

    private sealed record Row(string X);
}
