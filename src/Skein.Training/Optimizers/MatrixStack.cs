namespace Skein.Training.Optimizers;

/// <summary>Matrices of one shape that are orthogonalized together, by their indices among a step's matrices.</summary>
/// <remarks>
/// A stack holds at most 256 MiB, or one larger matrix, and takes 20 to 40 launches. Launches therefore follow the number of shapes, not
/// the depth. On a single GPU, matrices of equal width and at most 256 rows also share a stack, padded with zeros.
/// </remarks>
internal readonly record struct MatrixStack(int[] Indices, MatrixShape Shape)
{
    /// <summary>The most elements in a stack of several matrices. It bounds the memory, and its products far outlast a launch.</summary>
    public const long MaxElements = 1 << 26;

    public long Length => Indices.Length * Shape.Length;

    /// <inheritdoc cref="MatrixShape.Cost"/>
    public long Cost => Indices.Length * Shape.Cost;

    /// <summary>Groups matrices by shape, into enough stacks for all ranks.</summary>
    /// <param name="shapes">The step's matrices.</param>
    /// <param name="ranks">The number of ranks that divide the work.</param>
    /// <param name="isBatched">False to give each matrix a stack of its own.</param>
    public static MatrixStack[] Group(IEnumerable<MatrixShape> shapes, int ranks, bool isBatched)
    {
        if (!isBatched) return [.. shapes.Select(static (shape, index) => new MatrixStack([index], shape))];
        List<MatrixStack> stacks = [];
        foreach (IGrouping<MatrixShape, int> alike in shapes.Index().GroupBy(static one => one.Item, static one => one.Index))
        {
            int share = (alike.Count() + ranks - 1) / ranks;
            int height = (int)Math.Clamp(MaxElements / alike.Key.Length, 1, share);
            stacks.AddRange(alike.Chunk(height).Select(indices => new MatrixStack(indices, alike.Key)));
        }

        return [.. stacks];
    }

    /// <summary>Gives small matrices of equal width the rows of the tallest among them, so that they share a stack.</summary>
    public static MatrixShape[] PadSmallShapes(MatrixShape[] shapes)
    {
        ILookup<long, long> rowsByWidth = shapes.Where(IsSmall).ToLookup(static shape => shape.Columns, static shape => shape.Rows);
        return Array.ConvertAll(shapes, shape => IsSmall(shape) ? shape with { Rows = rowsByWidth[shape.Columns].Max() } : shape);

        static bool IsSmall(MatrixShape shape) => shape.Rows <= NewtonSchulz.LargestCheapSide;
    }

    /// <summary>Returns this stack's items of a list that has one for each of the step's matrices.</summary>
    public T[] Pick<T>(T[] all) => Array.ConvertAll(Indices, index => all[index]);
}
