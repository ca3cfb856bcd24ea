using System.Globalization;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>
/// Samples in a text file of numbers with commas between them (CSV): the first line names the columns, and each other line is a sample.
/// </summary>
public static class TableFile
{
    /// <summary>Reads the samples.</summary>
    /// <param name="path">The file.</param>
    /// <param name="label">The column that is to be learnt; all others are features, in their order.</param>
    /// <param name="shape">The shape of a sample's features, such as 1, 28, 28 for images of which a line has all pixels. None: a
    /// vector.</param>
    /// <returns>Float32 features, and labels: int64 where all of them are whole numbers, as classes are, else float32.</returns>
    /// <exception cref="InvalidDataException">The file holds something else; names the line.</exception>
    public static InMemoryDataset Read(string path, string label = "label", params ReadOnlySpan<long> shape)
    {
        ArgumentNullException.ThrowIfNull(path);
        using var reader = new StreamReader(path);
        string[] names = reader.ReadLine()?.Split(',', StringSplitOptions.TrimEntries) ?? [];
        int place = Array.IndexOf(names, label), number = 1;
        if (place < 0)
        {
            throw new InvalidDataException($"{path} has no column '{label}': its first line must be a header that names the columns");
        }

        var features = new List<float>();
        var labels = new List<double>();
        while (reader.ReadLine() is { } line)
        {
            number++;
            if (line.Length == 0) continue;
            int column = 0;
            foreach (Range field in line.AsSpan().Split(','))
            {
                if (!double.TryParse(line.AsSpan(field), CultureInfo.InvariantCulture, out double value) || !double.IsFinite(value))
                {
                    throw new InvalidDataException($"{path}, line {number}: '{line[field]}' is not a valid number");
                }

                if (column++ == place) labels.Add(value);
                else features.Add((float)value);
            }

            if (column == names.Length) continue;
            throw new InvalidDataException($"{path}, line {number} has {column} columns, but the header has {names.Length}");
        }

        if (labels.Count == 0) throw new InvalidDataException($"{path} has a header but no data rows");
        long size = 1;
        foreach (long length in shape) size *= length;
        if (!shape.IsEmpty && size != names.Length - 1)
        {
            throw new InvalidDataException(
                $"{path} has {names.Length - 1} features per row, but the shape [{string.Join(", ", shape.ToArray())}] needs {size}");
        }

        long[] all = shape.IsEmpty ? [labels.Count, names.Length - 1] : [labels.Count, .. shape];
        return new InMemoryDataset(
            tensor(features.ToArray(), all),
            labels.TrueForAll(static value => value == Math.Floor(value))
                ? tensor(labels.ConvertAll(static value => (long)value).ToArray())
                : tensor(labels.ConvertAll(static value => (float)value).ToArray()));
    }
}
