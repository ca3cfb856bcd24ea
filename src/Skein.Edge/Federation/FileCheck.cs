using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Schemas;

namespace Skein.Edge.Federation;

/// <summary>Checks a device's files against a coordinator's table schema, before the model exists.</summary>
internal static class FileCheck
{
    private const int BatchSize = 1024;

    /// <summary>Reads every cell that training will read. It does nothing for images, or without a target.</summary>
    /// <exception cref="InvalidDataException">A column is absent, or a cell has the wrong type; the message names both.</exception>
    public static void Run(SchemaTerms schema, string file, string? encoding, CancellationToken cancellationToken)
    {
        if (schema is not { Image: null, Target: { } target }) return;
        var classes = new LabelLookup(target.Values);
        OnnxValueInfo[] inputs = [.. schema.Inputs.Select(ToInput)];
        foreach (Rows rows in Rows.ReadCsv(file, encoding, BatchSize, words: schema.FindWords()))
        {
            cancellationToken.ThrowIfCancellationRequested();
            foreach (OnnxValueInfo input in inputs) RawInputs.Column(input, rows);
            if (target.Values is []) RawInputs.Targets(rows, target.Name);
            else RawInputs.Classes(rows, target.Name, target.Values, classes.IndexOf);
        }
    }

    /// <summary>Returns the input that the model will have for a column.</summary>
    private static OnnxValueInfo ToInput(ColumnTerms column) => column.Type switch
    {
        "number" or "boolean" => new(column.Name, typeof(float), [-1]),
        "vector" => new(column.Name, typeof(float), [-1, column.Length]),
        "datetime" => new(column.Name, typeof(double), [-1]),
        _ => new(column.Name, typeof(string), [-1]),
    };
}
