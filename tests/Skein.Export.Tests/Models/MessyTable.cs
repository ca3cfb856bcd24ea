using System.Globalization;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Workloads;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Models;

/// <summary>A table with every type of column, missing values and awkward names.</summary>
internal static class MessyTable
{
    private static readonly string[] Colors = ["red", "grün", "01", "1.0", ""], Words = ["card", "lost", "Where", "is", "my", "pin?"];

    /// <summary>Writes a CSV file. With <paramref name="unseen"/>, it has values that training data lacks.</summary>
    public static string Write(string folder, string name, int rows, bool unseen = false)
    {
        var random = new Random(rows);
        string path = Path.Combine(folder, name);
        File.WriteAllLines(path, [
            "prediction,0.weight,color é,paid,when,dna,note,embedding,kind,price",
            .. Enumerable.Range(0, rows).Select(row => string.Create(CultureInfo.InvariantCulture,
                $"{random.NextDouble():F4},{(row % 7 == 0 ? "" : unseen ? "1e20" : $"{random.Next(1000)}")},"
                + $"{(unseen && row % 2 == 0 ? "mauve" : One(Colors))},"
                + $"{One(["yes", "no", ""])},{(row % 9 == 0 ? "" : new DateTime(2020, 1, 1).AddHours(random.Next(40_000)).ToString("s"))},"
                + $"{Some(unseen ? ["a", "C", " ", "N", "é"] : ["A", "C", "G", "T"], "", unseen ? row % 30 : 12)},{Some(Words, " ", 5)},"
                + $"\"[{random.NextDouble():F3}, {random.Next(9)}]\",{One(["01", "b", "é"])},{random.Next(100_000, 900_000)}.5")),
        ]);
        return path;

        string One(string[] values) => values[random.Next(values.Length)];

        string Some(string[] values, string separator, int count) =>
            string.Join(separator, Enumerable.Range(0, count).Select(_ => One(values)));
    }

    public static PreparedTable Prepare(string data, string target) => new(Table.Open(data), new TableTask(target)
    {
        Seed = 4,
        ColumnTypes = new Dictionary<string, ColumnType> { ["dna"] = ColumnType.Sequence, ["note"] = ColumnType.Text }
            .Where(column => Table.Open(data).FindColumn(column.Key) is not null).ToDictionary(),
    });

    /// <summary>Saves an untrained model into a run directory.</summary>
    public static string SaveRun(string run, Workload workload, string model)
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> module = workload.CreateModel(model, seed: 1);
        using (no_grad())
        {
            // Layers that start at zero would hide wrong features, and other tests draw from the global generator.
            var random = new Generator(1);
            foreach (Tensor parameter in module.parameters())
            {
                parameter.copy_(randn(parameter.shape, generator: random) / Math.Sqrt(parameter.dim() > 1 ? parameter[0].numel() : 4));
            }
        }

        ModelFolder.Write(Path.Combine(run, ModelFolder.Name), ModelDescription.Of(workload, model), module);
        return run;
    }

    public static string SaveRun(string run, string data, string target, string model = "mlp") =>
        SaveRun(run, TableWorkload.Create(Prepare(data, target)), model);
}
