using System.Runtime.InteropServices;
using Skein.Data;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Federated;

/// <summary>Reads a device's CSV file, and checks every row against the model before the device enrols.</summary>
internal static class SampleFile
{
    private const int BatchRows = 256;

    /// <exception cref="UsageException">The file is malformed, or the model cannot use a row; names the file and the line.</exception>
    public static InMemoryDataset Read(string path, Workload workload, nn.Module<Tensor, Tensor> model)
    {
        InMemoryDataset data;
        try
        {
            data = TableFile.Read(path, shape: [.. workload.SampleShape]);
        }
        catch (InvalidDataException error)
        {
            throw new UsageException(error.Message);
        }

        foreach (long[] batch in Enumerable.Range(0, data.Count).Select(static row => (long)row).Chunk(BatchRows))
        {
            if (FindProblem(data, batch, workload, model) is null) continue;
            foreach (long row in batch)
            {
                if (FindProblem(data, [row], workload, model) is not { } problem) continue;
                data.Dispose();
                throw new UsageException($"{Locate(path, row)}: {problem}");
            }
        }

        return data;
    }

    /// <summary>Checks that two files have the same columns in the same order, since features are matched by position.</summary>
    /// <exception cref="UsageException">They differ; names the first column that does.</exception>
    public static void CheckSameColumns(string path, string reference)
    {
        string[] given = FeaturesOf(path), expected = FeaturesOf(reference);
        int same = given.AsSpan().CommonPrefixLength(expected);
        if (same == given.Length && same == expected.Length) return;
        throw new UsageException(
            $"{path}, line 1: feature {same + 1} is {NameOf(given)}, but {NameOf(expected)} in {reference}: "
            + "both files need the same columns in the same order");

        string NameOf(string[] names) => same < names.Length ? $"'{names[same]}'" : "missing";

        static string[] FeaturesOf(string file)
        {
            Table table = Table.Open(file);
            return [.. table.ColumnNames.Except([table.GetColumn("label")])];
        }
    }

    private static string? FindProblem(InMemoryDataset data, long[] rows, Workload workload, nn.Module<Tensor, Tensor> model)
    {
        using var noGradient = no_grad();
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = data.Gather(rows, CPU);
        if (!features.isfinite().all().item<bool>()) return "a feature is too large for float32";
        try
        {
            Tensor output = model.call(features);
            if (output.shape is [_, > 1 and var classes])
            {
                foreach (double label in labels.to(float64).data<double>().ToArray())
                {
                    if (label >= 0 && label < classes && double.IsInteger(label)) continue;
                    return $"the label is {label}, but the classes of {workload.Name} are the integers 0 to {classes - 1}";
                }

                // One fractional label, which its own row reports, makes the whole column float32.
                labels = labels.to(int64);
            }

            workload.Loss(output, labels);
            return null;
        }
        catch (Exception error) when (error is ExternalException or ArgumentException)
        {
            return $"the model of {workload.Name} cannot use this row: {error.Message.Split('\n')[0]}";
        }
    }

    private static string Locate(string path, long row) =>
        Table.Open(path).Read().SelectMany(static batch => Enumerable.Range(0, batch.RowCount).Select(batch.Locate)).ElementAt((int)row);
}
