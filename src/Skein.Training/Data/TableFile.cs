using Skein.Core.Files;
using Skein.Preprocessing.Csv;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>Reads a numeric CSV file with a header line and one sample per row.</summary>
/// <remarks>
/// The file is UTF-8, or has a byte order mark. The separator and decimal mark are detected. For missing values, text, or other encodings
/// and formats, use Skein.Data.
/// </remarks>
public static class TableFile
{
    /// <summary>Reads a CSV file into an in-memory dataset.</summary>
    /// <param name="path">The file.</param>
    /// <param name="label">The name of the target column; all other columns are features, in file order.</param>
    /// <param name="shape">The shape of one sample's features, such as 1, 28, 28 for flattened images. Empty for a vector.</param>
    /// <returns>Float32 features, with int64 labels if all labels are integers and float32 labels otherwise.</returns>
    /// <exception cref="InvalidDataException">The file is malformed; the message names the line.</exception>
    public static InMemoryDataset Read(string path, string label = "label", params ReadOnlySpan<long> shape)
    {
        using FileStream file = BoundedFile.Open(path);
        using var reader = new CsvReader(file, path);
        var table = new CsvTable(reader, path);
        IReadOnlyList<string> names = table.Header.Names;
        int place = new NameLookup(names).IndexOf(label);
        if (place < 0)
        {
            throw new InvalidDataException($"{path} has no column '{label}'; its columns are {NameLookup.List(names)}");
        }

        var features = new List<float>();
        var labels = new List<double>();
        do
        {
            for (int record = 0; record < reader.Count; record++)
            {
                if (!table.IsData(reader, record)) continue;
                if (table.FindProblem(reader, record) is { } problem) throw new InvalidDataException(problem);
                for (int column = 0; column < names.Count; column++)
                {
                    ReadOnlySpan<char> cell = reader[record, table.Header.Fields[column]];
                    CellConverter.ReadNumber(cell, table.Numbers[column], out double value);
                    if (!float.IsFinite((float)value))
                    {
                        throw new InvalidDataException(
                            $"{path}, line {reader.LineOf(record)}: {CellText.Quote(cell)} in column '{names[column]}' is not a valid "
                            + "float32 number; correct the cell or remove the row");
                    }

                    if (column == place) labels.Add(value);
                    else features.Add((float)value);
                }
            }
        }
        while (reader.ReadBlock());

        if (labels.Count == 0) throw new InvalidDataException($"{path} has a header but no data rows");
        long size = 1;
        foreach (long length in shape) size *= length;
        if (!shape.IsEmpty && size != names.Count - 1)
        {
            throw new InvalidDataException(
                $"{path} has {names.Count - 1} features per row, but the shape [{string.Join(", ", shape.ToArray())}] needs {size}");
        }

        long[] all = shape.IsEmpty ? [labels.Count, names.Count - 1] : [labels.Count, .. shape];
        return new InMemoryDataset(
            tensor(features.ToArray(), all),
            labels.TrueForAll(static value => value == Math.Floor(value))
                ? tensor(labels.ConvertAll(static value => (long)value).ToArray())
                : tensor(labels.ConvertAll(static value => (float)value).ToArray()));
    }
}
