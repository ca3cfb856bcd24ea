namespace Skein.Training.Compression;

/// <summary>
/// A parameter's range within a flattened gradient bucket. For PowerSGD, the parameter is also viewed as a matrix: its first dimension by
/// the product of the others. A vector is one row.
/// </summary>
/// <param name="Name">The parameter's name.</param>
/// <param name="Shape">The parameter's shape.</param>
/// <param name="Offset">The index of the parameter's first element in the bucket.</param>
/// <param name="Rows">The number of rows of the matrix view.</param>
/// <param name="Columns">The number of columns of the matrix view.</param>
internal readonly record struct ParameterSlot(string Name, long[] Shape, int Offset, int Rows, int Columns)
{
    public int Length => Rows * Columns;

    public static ParameterSlot Of(string name, long offset, long[] shape)
    {
        bool isMatrix = shape.Length >= 2;
        long rows = isMatrix ? shape[0] : 1;
        long columns = 1;
        foreach (long size in isMatrix ? shape[1..] : shape) columns *= size;
        return new ParameterSlot(name, shape, checked((int)offset), checked((int)rows), checked((int)columns));
    }
}
