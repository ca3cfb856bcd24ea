using System.Globalization;
using Skein.Collectives.Files;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>Reads a numeric CSV file with a header line and one sample per row.</summary>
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
        ArgumentNullException.ThrowIfNull(path);
        using IEnumerator<string> lines = BoundedFile.ReadLines(path).GetEnumerator();
        string[] names = lines.MoveNext() ? lines.Current.Split(',', StringSplitOptions.TrimEntries) : [];
        int place = Array.IndexOf(names, label), number = 1;
        if (place < 0)
        {
            throw new InvalidDataException($"{path} has no column '{label}': its first line must be a header that names the columns");
        }

        var features = new List<float>();
        var labels = new List<double>();
        while (lines.MoveNext())
        {
            string line = lines.Current;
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
