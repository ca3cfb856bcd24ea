using Apache.Arrow.Types;

namespace Skein.Data.Tables.Formats;

/// <summary>The struct in which Spark ML stores a vector: dense (type 1), or as the indices and values of its nonzero elements.</summary>
internal static class SparkVectors
{
    // A batch of such vectors takes up to 1 GiB, however small their file is.
    private const int MaxSparseElements = 16_384;

    public static bool Is(StructType type) => type.Fields is
        [
        { Name: "type", DataType: Int8Type }, { Name: "size", DataType: Int32Type }, { Name: "indices", DataType: var indices },
        { Name: "values", DataType: var values },
        ] && (ArrowColumns.KindOf(indices), ArrowColumns.KindOf(values)) == (ColumnKind.Vector, ColumnKind.Vector);

    /// <summary>Returns all elements of one row's vector, from the columns of the struct's fields.</summary>
    /// <exception cref="NotSupportedException">A sparse vector is too long, or invalid.</exception>
    public static double[] Read(string column, Column[] fields, int row)
    {
        (double size, double[] indices, double[] values) =
            (fields[1].Numbers[row], fields[2].Vectors[row] ?? [], fields[3].Vectors[row] ?? []);
        if (fields[0].Numbers[row] == 1) return values;
        if (size is not (>= 0 and <= MaxSparseElements)) throw Refuse($"the limit is {MaxSparseElements}");
        if (indices.Length != values.Length) throw Refuse($"it has {indices.Length} indices for {values.Length} values");
        var dense = new double[(int)size];
        for (int at = 0; at < indices.Length; at++)
        {
            dense[indices[at] >= 0 && indices[at] < size ? (int)indices[at] : throw Refuse($"it has the index {indices[at]}")] = values[at];
        }

        return dense;

        NotSupportedException Refuse(string problem) =>
            new($"column '{column}' has a sparse Spark vector of size {size}, but {problem}; correct it, or leave it out (--ignore)");
    }
}
