using System.Globalization;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Export.Tests.Models;
using Skein.Workloads;

namespace Skein.Export.Tests.Edge;

public enum Shop { Web, Store }

public sealed record Sale(decimal? Amount, Shop Shop, string? Region, DateOnly? SoldOn);

/// <summary>Small exported models for <see cref="Sale"/>, each made once, with the results of its model folder.</summary>
internal sealed record ServedFiles(byte[] Content, RowPrediction Expected)
{
    public static readonly Sale Sale = new(12.5m, Shop.Store, "north", new(2024, 1, 20));

    private static readonly Dictionary<string, Lazy<Task<ServedFiles>>> All = new()
    {
        ["first"] = new(() => ExportAsync("price", row => $"{row}")),
        ["second"] = new(() => ExportAsync("price", row => $"{row + 500}")),
        ["other target"] = new(() => ExportAsync("cost", row => $"{row}")),
        ["other column"] = new(() => ExportAsync("price", row => $"{row}", amount: "weight")),
        ["two classes"] = new(() => ExportAsync("price", row => row % 2 == 0 ? "Low" : "High")),
        ["three classes"] = new(() => ExportAsync("price", row => (row % 3) switch { 0 => "Low", 1 => "High", _ => "Free" })),
    };

    public static Task<ServedFiles> GetAsync(string name) => All[name].Value;

    private static async Task<ServedFiles> ExportAsync(string target, Func<int, string> truth, string amount = "amount")
    {
        string folder = Directory.CreateTempSubdirectory("skein-served-").FullName;
        try
        {
            string data = Path.Combine(folder, "data.csv"), one = Path.Combine(folder, "one.csv"), onnx = Path.Combine(folder, "m.onnx");
            string header = $"{amount},shop,region,sold_on";
            await File.WriteAllLinesAsync(data, Enumerable.Range(0, 90).Select(row => string.Create(
                CultureInfo.InvariantCulture,
                $"{row * 7 % 31}.5,{(Shop)(row / 5 % 2)},{(row % 7) switch { < 3 => "north", < 5 => "south", _ => "NA" }},"
                + $"2024-01-{(row % 19) + 10},{truth(row)}")).Prepend($"{header},{target}"));
            await File.WriteAllLinesAsync(one, [header, "12.5,Store,north,2024-01-20"]);
            string run = MessyTable.SaveRun(Path.Combine(folder, "run"), data, target, "linear");
            await ModelExporter.ExportAsync(run, onnx);
            using var original = (TablePredictor)TrainedModel.LoadPredictor(run);
            return new(await File.ReadAllBytesAsync(onnx), original.Predict(Table.Open(one)).Single());
        }
        finally
        {
            Directory.Delete(folder, recursive: true);
        }
    }
}
