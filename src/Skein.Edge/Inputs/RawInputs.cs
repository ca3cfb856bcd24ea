using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;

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

    /// <summary>Splits the result of <see cref="BertInput.Pad"/> into the inputs of a BERT model.</summary>
    public static Dictionary<string, OnnxTensor> OfTokens((long[] Values, int Length) padded)
    {
        (long[] values, int length) = padded;
        int planes = BertInput.Names.Count, rows = values.Length / (planes * length);
        Dictionary<string, OnnxTensor> inputs = [];
        for (int plane = 0; plane < planes; plane++)
        {
            var part = new long[rows * length];
            for (int row = 0; row < rows; row++) Array.Copy(values, ((row * planes) + plane) * length, part, row * length, length);
            inputs[BertInput.Names[plane]] = new OnnxTensor(part, rows, length);
        }

        return inputs;
    }

    /// <summary>Returns the number of channels of an image.</summary>
    /// <exception cref="ArgumentException">The bytes are not an image of this size.</exception>
    public static int ChannelsOf(int bytes, int height, int width) =>
        height > 0 && width > 0 && Math.DivRem(bytes, (long)height * width) is ( >= 1 and <= 4 and var channels, 0)
            ? (int)channels
            : throw new ArgumentException($"{bytes} bytes are not an image of {height} rows and {width} columns with 1 to 4 channels");

    /// <summary>Reads a number column, in which NaN is missing. Times are seconds if they outnumber the plain numbers.</summary>
    public static double[] Numbers(Rows rows, string column)
    {
        bool? holdsTimes = null;
        return Read<double>(rows, column, 1, ReadRow);

        string? ReadRow(Cells cells, int row, double[] values)
        {
            if (CellConverter.ReadNumber(cells.Text(row), cells.Numbers, out values[row]) is not { } problem) return null;
            holdsTimes ??= Enumerable.Range(0, rows.Count).Sum(other => TimeText.Vote(cells.Text(other))) > 0;
            return holdsTimes.Value ? CellConverter.ReadSeconds(cells.Text(row), cells.Numbers, out values[row]) : problem;
        }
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
        { Shape.Count: > 1 } when input.ElementType == typeof(float) && !input.Shape.Skip(1).Contains(-1) =>
            new(Vectors(rows, input.Name, WidthOf(input)), [rows.Count, .. input.Shape.Skip(1)]),
        _ => throw new InvalidDataException(
            $"the model's input '{input.Name}' ({input.ElementType.Name}, {input.Shape.Count} axes) is not a table column: pass pixels, or "
            + $"run the file with {nameof(OnnxModel)}"),
    };

    /// <summary>Reads a date column as seconds since 1970, in which NaN is missing.</summary>
    public static double[] Dates(Rows rows, string column) => Read<double>(
        rows, column, 1, (cells, row, values) => CellConverter.ReadDate(cells.Text(row), column, rows.IsDayFirst, out values[row]));

    private static float[] Vectors(Rows rows, string column, int width) => Read<float>(
        rows, column, width, (cells, row, values) => CellConverter.ReadVector(cells.Text(row), values.AsSpan(row * width, width), out _));

    private static T[] Read<T>(Rows rows, string column, int width, Func<Cells, int, T[], string?> readRow)
    {
        (Cells cells, var values) = (rows[column], new T[checked(rows.Count * width)]);
        for (int row = 0; row < rows.Count; row++)
        {
            if (readRow(cells, row, values) is { } problem) throw rows.Invalid(row, column, problem);
        }

        return values;
    }

    private static int WidthOf(OnnxValueInfo input) =>
        checked((int)input.Shape.Skip(1).Aggregate(static (product, size) => product * size));
}
