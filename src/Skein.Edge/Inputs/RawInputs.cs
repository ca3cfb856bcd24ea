using Skein.Data;
using Skein.Data.Csv;

namespace Skein.Edge.Inputs;

/// <summary>Converts raw rows and pixels to the inputs of an exported model, by the rules with which training reads a table.</summary>
internal static class RawInputs
{
    /// <summary>The name of an image model's only input, uint8 [n, height, width, channels].</summary>
    public const string Image = "image";

    /// <summary>Returns whether a model takes pixels.</summary>
    public static bool TakesImages(OnnxModel model) => model.Inputs is [{ Name: Image, Shape.Count: 4 }];

    /// <summary>Converts rows.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a cell has the wrong type; the message names both.</exception>
    public static Dictionary<string, OnnxTensor> Of(OnnxModel model, Rows rows) =>
        model.Inputs.ToDictionary(static input => input.Name, input => Column(input, rows));

    /// <summary>Wraps one image.</summary>
    /// <exception cref="ArgumentException">The model takes no images, or none of this size.</exception>
    public static Dictionary<string, OnnxTensor> Of(OnnxModel model, byte[] pixels, int height, int width)
    {
        if (!TakesImages(model)) throw new ArgumentException($"{model.Name} takes columns, not an image");
        return new() { [Image] = new OnnxTensor(pixels, 1, height, width, ChannelsOf(pixels.Length, height, width)) };
    }

    /// <summary>Returns the number of channels of an image.</summary>
    /// <exception cref="ArgumentException">The bytes are not an image of this size.</exception>
    public static int ChannelsOf(int bytes, int height, int width) =>
        height > 0 && width > 0 && Math.DivRem(bytes, (long)height * width) is ( >= 1 and <= 4 and var channels, 0)
            ? (int)channels
            : throw new ArgumentException($"{bytes} bytes are not an image of {height} rows and {width} columns with 1 to 4 channels");

    /// <summary>Reads a number column, in which NaN is missing.</summary>
    public static double[] Numbers(Rows rows, string column)
    {
        (Cells cells, var values) = (rows[column], new double[rows.Count]);
        for (int row = 0; row < values.Length; row++)
        {
            ReadOnlySpan<char> text = cells.Text(row);
            if (!text.IsEmpty && CellValues.TryNumber(text, cells.Numbers, out values[row])) continue;
            values[row] = CellText.IsMissingNumber(text) ? double.NaN : throw rows.Invalid(row, column, "is not a number");
        }

        return values;
    }

    /// <summary>Reads a category column, in which the empty string is missing.</summary>
    public static string[] Texts(Rows rows, string column)
    {
        Cells cells = rows[column];
        return [.. Enumerable.Range(0, rows.Count).Select(row => cells.Text(row).ToString())];
    }

    /// <summary>Reads a regression's target, which no row may lack.</summary>
    public static double[] Targets(Rows rows, string column) =>
    [
        .. Numbers(rows, column).Select((value, row) => float.IsFinite((float)value)
            ? value
            : throw rows.Invalid(row, column, "is missing or out of range, but every training row needs its target")),
    ];

    /// <summary>Reads a classifier's target as the indices that <paramref name="classOf"/> finds among the labels.</summary>
    public static float[] Classes(Rows rows, string column, IReadOnlyList<string> labels, Func<string, int> classOf) =>
    [
        .. Texts(rows, column).Select((label, row) => classOf(label) is >= 0 and var index
            ? index
            : throw rows.Invalid(row, column, $"is not one of the federation's classes: {NameLookup.List(labels)}")),
    ];

    /// <summary>Reads one tensor of features from a column for each element.</summary>
    public static OnnxTensor Positional(OnnxValueInfo input, Rows rows, IReadOnlyList<string> features)
    {
        int width = WidthOf(input);
        if (features.Count != width)
        {
            throw new InvalidDataException(
                $"{rows.Place(0)} has {features.Count} feature columns, but the model takes {width}, or one list named '{input.Name}'");
        }

        var values = new float[checked(rows.Count * width)];
        for (int column = 0; column < width; column++)
        {
            foreach ((int row, double value) in Numbers(rows, features[column]).Index())
            {
                values[(row * width) + column] = float.IsFinite((float)value)
                    ? (float)value
                    : throw rows.Invalid(row, features[column], "is missing or infinite, but this model needs every feature");
            }
        }

        return new OnnxTensor(values, [rows.Count, .. input.Shape.Skip(1)]);
    }

    /// <summary>Reads the column of one input.</summary>
    public static OnnxTensor Column(OnnxValueInfo input, Rows rows) => input switch
    {
        { Shape.Count: 1 } when input.ElementType == typeof(string) => new(Texts(rows, input.Name), rows.Count),
        { Shape.Count: 1 } when input.ElementType == typeof(double) => new(Dates(rows, input.Name), rows.Count),
        { Shape.Count: 1 } when input.ElementType == typeof(float) =>
            new(Array.ConvertAll(Numbers(rows, input.Name), static value => (float)value), rows.Count),
        { Shape.Count: > 1 } when input.ElementType == typeof(float) && !input.Shape.Skip(1).Contains(-1) => Vectors(input, rows),
        _ => throw new InvalidDataException(
            $"the model's input '{input.Name}' ({input.ElementType.Name}, {input.Shape.Count} axes) is not a table column: pass pixels, or "
            + $"run the file with {nameof(OnnxModel)}"),
    };

    /// <summary>Reads a date column as seconds since 1970, in which NaN is missing.</summary>
    public static double[] Dates(Rows rows, string column)
    {
        (Cells cells, var values) = (rows[column], new double[rows.Count]);
        for (int row = 0; row < values.Length; row++)
        {
            string? problem = ReadDate(cells.Text(row), column, rows.IsDayFirst, out values[row]);
            if (problem is not null) throw rows.Invalid(row, column, problem);
        }

        return values;
    }

    /// <summary>Reads one date, and returns what is wrong with it, or null. Only an ambiguous date asks for the column's order.</summary>
    public static string? ReadDate<TColumn>(ReadOnlySpan<char> text, TColumn column, Func<TColumn, bool?> isDayFirst, out double seconds)
    {
        (double dayFirst, double monthFirst) = DateText.Parse(text);
        bool? order = dayFirst.Equals(monthFirst) ? true : isDayFirst(column);
        seconds = order == true ? dayFirst : monthFirst;
        return order is null ? "is not an unambiguous date: write it as 2024-01-31"
            : double.IsNaN(seconds) && !CellText.IsMissingNumber(text)
                ? "is not a date in the column's order of day and month: write it as 2024-01-31"
            : null;
    }

    /// <summary>Reads one list of numbers into <paramref name="elements"/>, and returns what is wrong with it, or null.</summary>
    public static string? ReadVector(ReadOnlySpan<char> text, Span<float> elements, out double[]? vector)
    {
        vector = CellValues.ParseVector(text);
        if (vector is [] || CellText.IsMissingNumber(text)) elements.Fill(float.NaN);
        else if (vector?.Length != elements.Length) return $"is not a list of {elements.Length} numbers";
        for (int at = 0; at < vector?.Length; at++) elements[at] = (float)vector[at];
        return null;
    }

    private static OnnxTensor Vectors(OnnxValueInfo input, Rows rows)
    {
        (Cells cells, int width) = (rows[input.Name], WidthOf(input));
        var values = new float[checked(rows.Count * width)];
        for (int row = 0; row < rows.Count; row++)
        {
            string? problem = ReadVector(cells.Text(row), values.AsSpan(row * width, width), out _);
            if (problem is not null) throw rows.Invalid(row, input.Name, problem);
        }

        return new OnnxTensor(values, [rows.Count, .. input.Shape.Skip(1)]);
    }

    private static int WidthOf(OnnxValueInfo input) =>
        checked((int)input.Shape.Skip(1).Aggregate(static (product, size) => product * size));
}
