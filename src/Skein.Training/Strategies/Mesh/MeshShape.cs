using System.Globalization;

namespace Skein.Training;

/// <summary>
/// The sizes of the data, pipeline and tensor axes of a device mesh, outermost first. Ranks are laid out in row-major order, as in
/// PyTorch's <c>DeviceMesh</c>. Immutable.
/// </summary>
public sealed record MeshShape
{
    /// <summary>The name of the data-parallel axis, along which ranks see different samples.</summary>
    public const string Data = "dp";

    /// <summary>The name of the pipeline-parallel axis, along which ranks hold different layers.</summary>
    public const string Pipeline = "pp";

    /// <summary>The name of the tensor-parallel axis, along which ranks hold different shards of the same layers.</summary>
    public const string Tensor = "tp";

    /// <summary>Creates a mesh shape. All three axes always exist; each defaults to size 1.</summary>
    /// <exception cref="ArgumentOutOfRangeException">A size is below 1.</exception>
    public MeshShape(int data = 1, int pipeline = 1, int tensor = 1)
    {
        Axes = [(Data, data), (Pipeline, pipeline), (Tensor, tensor)];
        foreach ((string name, int size) in Axes)
        {
            if (size < 1)
            {
                throw new ArgumentOutOfRangeException(name, size, $"the mesh has {name}={size}, but each axis needs at least 1 rank");
            }
        }
    }

    /// <summary>The axes' names and sizes, outermost first. The last axis communicates most, so it maps to adjacent ranks.</summary>
    public IReadOnlyList<(string Name, int Size)> Axes { get; }

    /// <summary>The number of ranks.</summary>
    public int WorldSize => Axes.Aggregate(1, static (product, axis) => checked(product * axis.Size));

    /// <summary>The number of ranks along the named axis.</summary>
    /// <exception cref="ArgumentException">There is no such axis.</exception>
    public int this[string name] => Axes[IndexOf(name)].Size;

    /// <summary>Parses a shape such as <c>dp=2,pp=2,tp=1</c>. Axes may be in any order and default to 1.</summary>
    /// <exception cref="FormatException">The text is malformed.</exception>
    public static MeshShape Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        var sizes = new Dictionary<string, int>();
        foreach (string part in text.Split(',', StringSplitOptions.TrimEntries))
        {
            string[] sides = part.Split('=');
            if (sides.Length != 2 || sides[0] is not (Data or Pipeline or Tensor)
                || !int.TryParse(sides[1], NumberStyles.None, CultureInfo.InvariantCulture, out int size) || size < 1)
            {
                throw new FormatException($"mesh '{text}' has the invalid part '{part}': expected dp=N,pp=N,tp=N with positive integers");
            }

            if (!sizes.TryAdd(sides[0], size)) throw new FormatException($"mesh '{text}' specifies {sides[0]} twice");
        }

        return new MeshShape(sizes.GetValueOrDefault(Data, 1), sizes.GetValueOrDefault(Pipeline, 1), sizes.GetValueOrDefault(Tensor, 1));
    }

    /// <summary>Checks that the product of the axis sizes equals the world size.</summary>
    /// <exception cref="ArgumentException">The product of the axes differs from the world size.</exception>
    public void Validate(int worldSize)
    {
        Int128 product = Axes.Aggregate(Int128.One, static (product, axis) => product * axis.Size);
        if (product == worldSize) return;
        throw new ArgumentException(
            $"the mesh is {string.Join(" * ", Axes.Select(static axis => $"{axis.Name}({axis.Size})"))} = {product} ranks, "
            + $"but the world size is {worldSize}: change the mesh, or start {product} workers");
    }

    /// <summary>Returns a rank's coordinates, in the order of <see cref="Axes"/>.</summary>
    public int[] CoordinatesOf(int rank)
    {
        var coordinates = new int[Axes.Count];
        for (int i = coordinates.Length - 1; i >= 0; i--) (rank, coordinates[i]) = Math.DivRem(rank, Axes[i].Size);
        return coordinates;
    }

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() => string.Join(",", Axes.Select(static axis => $"{axis.Name}={axis.Size}"));

    /// <inheritdoc/>
    public bool Equals(MeshShape? other) => other is not null && Axes.SequenceEqual(other.Axes);

    /// <inheritdoc/>
    public override int GetHashCode() => ToString().GetHashCode(StringComparison.Ordinal);

    internal int IndexOf(string name)
    {
        for (int i = 0; i < Axes.Count; i++)
        {
            if (Axes[i].Name == name) return i;
        }

        throw new ArgumentException($"the mesh {this} has no axis '{name}'", nameof(name));
    }
}
