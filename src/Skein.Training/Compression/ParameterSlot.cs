namespace Skein.Training.Compression;

/// <summary>
/// The place of a parameter in a flat vector. It is seen as a matrix, its first dimension by the product of the others; a vector is one
/// row.
/// </summary>
/// <param name="Name">The parameter's.</param>
/// <param name="Shape">The parameter's.</param>
/// <param name="Offset">Where it begins.</param>
/// <param name="Rows">Those of the matrix.</param>
/// <param name="Columns">Those of the matrix.</param>
internal readonly record struct ParameterSlot(string Name, long[] Shape, int Offset, int Rows, int Columns)
{
    public int Length => Rows * Columns;

    public static ParameterSlot Of(string name, long offset, long[] shape)
    {
        long rows = shape.Length < 2 ? 1 : shape[0];
        long columns = 1;
        foreach (long size in shape[(shape.Length < 2 ? 0 : 1)..]) columns *= size;
        return new ParameterSlot(name, shape, checked((int)offset), checked((int)rows), checked((int)columns));
    }
}
