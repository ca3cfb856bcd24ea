using System.Runtime.InteropServices;
using Skein.Data;
using Skein.Preprocessing.Csv;
using Skein.Training.Data;
using Skein.Training.Models;

namespace Skein.Jobs.Federated.Data;

/// <summary>Reads a device's table as the numeric input of a workload's model, and checks every row against that model.</summary>
internal sealed class SampleFile(Workload workload, nn.Module<Tensor, Tensor> model, TableOptions options)
{
    private const string Label = "label";
    private const int CheckedRows = 256;

    /// <summary>Returns the names of all columns but the label, in the file's order.</summary>
    /// <exception cref="UsageException">The file is not a table, or has no label.</exception>
    public IReadOnlyList<string> FeaturesOf(string path) => Usage.OfData<IReadOnlyList<string>>(() =>
    {
        Table table = Table.Open(path, options);
        string label = table.GetColumn(Label);
        return [.. table.ColumnNames.Where(name => name != label && name != table.IndexColumn)];
    });

    /// <summary>Reads the named features, in that order, and the label.</summary>
    /// <exception cref="UsageException">A column is missing, or the model cannot use a row; names the file and the line.</exception>
    public InMemoryDataset Read(string path, IReadOnlyList<string> features) => Usage.OfData(() =>
    {
        long size = workload.SampleShape.Aggregate(1L, static (product, length) => product * length);
        if (workload.SampleShape.Count > 0 && size != features.Count)
        {
            throw new UsageException($"{path} has {features.Count} features per row, but {workload.Name} needs {size}");
        }

        List<float> values = [];
        List<double> labels = [];
        using TrainingModes modes = TrainingModes.Evaluate(model);
        foreach (TableBatch batch in ReadBatches(path, features, options))
        {
            for (int start = 0; start < batch.RowCount; start += CheckedRows)
            {
                int first = labels.Count, count = Math.Min(CheckedRows, batch.RowCount - start);
                for (int row = start; row < start + count; row++)
                {
                    for (int column = 0; column < features.Count; column++) values.Add((float)CellOf(batch, column, row));
                    labels.Add(CellOf(batch, features.Count, row));
                }

                if (FindProblem(values, labels, first, count) is null) continue;
                for (int row = 0; row < count; row++)
                {
                    if (FindProblem(values, labels, first + row, 1) is not { } problem) continue;
                    throw new UsageException($"{batch.Locate(start + row)}: {problem}");
                }
            }
        }

        if (labels.Count == 0) throw new UsageException($"{path} has a header but no data rows");
        return new InMemoryDataset(FeaturesOf(values, labels.Count, 0, labels.Count), LabelsOf(labels));
    });

    /// <summary>Checks that no row has decided how others were read. A workload's coordinator announces its privacy only later.</summary>
    /// <exception cref="UsageException">One has.</exception>
    public void CheckIsolation(string path, IReadOnlyList<string> features)
    {
        if (Usage.OfData(() => ListCells(options).SequenceEqual(ListCells(options.IsolateRows())))) return;
        throw new UsageException($"the notation of {path} is not declared, and {RowIsolation.Reason}: pass --decimal and --header");

        IEnumerable<double> ListCells(TableOptions reading) =>
            ReadBatches(path, features, reading).SelectMany(static batch => batch.Columns).SelectMany(static one => one.Numbers.ToArray());
    }

    private static IEnumerable<TableBatch> ReadBatches(string path, IReadOnlyList<string> features, TableOptions reading) =>
        Table.Open(path, reading).Read([.. features.Append(Label).Select(static name => new ColumnSpec(name, ColumnKind.Number))]);

    private static double CellOf(TableBatch batch, int column, int row) => batch[column].Numbers[row] switch
    {
        double.NaN => throw new UsageException(
            $"{batch.Locate(row)}: '{batch[column].Name}' is missing; fill it in, or let the coordinator train with --schema"),
        var value when Math.Abs(value) > float.MaxValue =>
            throw new UsageException($"{batch.Locate(row)}: '{batch[column].Name}' is too large for float32"),
        var value => value,
    };

    private static Tensor LabelsOf(List<double> labels) => labels.TrueForAll(double.IsInteger)
        ? tensor(labels.ConvertAll(static value => (long)value).ToArray())
        : tensor(labels.ConvertAll(static value => (float)value).ToArray());

    private Tensor FeaturesOf(List<float> values, int rows, int first, int count)
    {
        int width = values.Count / rows;
        return tensor(
            CollectionsMarshal.AsSpan(values).Slice(first * width, count * width).ToArray(),
            workload.SampleShape.Count == 0 ? [count, width] : (long[])[count, .. workload.SampleShape]);
    }

    private string? FindProblem(List<float> values, List<double> labels, int first, int count)
    {
        using var noGradient = no_grad();
        using var scope = NewDisposeScope();
        List<double> checkedLabels = labels.GetRange(first, count);
        try
        {
            Tensor output = model.call(FeaturesOf(values, labels.Count, first, count));
            if (output.shape is [_, > 1 and var classes])
            {
                foreach (double label in checkedLabels)
                {
                    if (label >= 0 && label < classes && double.IsInteger(label)) continue;
                    return $"the label is {label}, but the classes of {workload.Name} are the integers 0 to {classes - 1}";
                }
            }

            workload.Loss(output, LabelsOf(checkedLabels));
            return null;
        }
        catch (Exception error) when (error is ExternalException or ArgumentException)
        {
            return $"the model of {workload.Name} cannot use this row: {error.Message.Split('\n')[0]}";
        }
    }
}
