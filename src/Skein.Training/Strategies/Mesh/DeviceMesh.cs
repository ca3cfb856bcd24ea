using System.Text;
using Skein.Core.Notices;

namespace Skein.Training;

/// <summary>
/// Arranges the ranks of a process group in a grid with named axes, like PyTorch's <c>DeviceMesh</c>. For each axis, this rank gets a
/// subgroup of the ranks along that axis; an axis that spans all ranks reuses the parent group. Not thread-safe.
/// </summary>
public sealed class DeviceMesh : IAsyncDisposable
{
    private readonly ProcessGroup world;
    private readonly ProcessGroup[] groups;

    private DeviceMesh(ProcessGroup world, MeshShape shape, ProcessGroup[] groups)
    {
        this.world = world;
        Shape = shape;
        this.groups = groups;
    }

    /// <summary>Names and sizes of the axes.</summary>
    public MeshShape Shape { get; }

    /// <summary>This rank's subgroup along an axis. Its rank in the subgroup is its coordinate on that axis.</summary>
    /// <exception cref="ArgumentException">There is no such axis.</exception>
    public ProcessGroup this[string name] => groups[Shape.IndexOf(name)];

    /// <summary>The bytes this rank has sent in the mesh's subgroups and in the parent group.</summary>
    public long BytesSent => groups.Append(world).Distinct().Sum(static group => group.BytesSent);

    /// <summary>
    /// Creates the mesh and its subgroups. All ranks of <paramref name="world"/> must call it; the caller disposes <paramref name="world"/>
    /// after the mesh.
    /// </summary>
    /// <exception cref="ArgumentException">The axes do not multiply to the world size.</exception>
    public static async Task<DeviceMesh> CreateAsync(ProcessGroup world, MeshShape shape)
    {
        ArgumentNullException.ThrowIfNull(world);
        ArgumentNullException.ThrowIfNull(shape);
        shape.Validate(world.WorldSize);
        int[] coordinates = shape.CoordinatesOf(world.Rank);
        var groups = new List<ProcessGroup>();
        try
        {
            int stride = shape.WorldSize;
            for (int i = 0; i < coordinates.Length; i++)
            {
                stride /= shape.Axes[i].Size;
                // Ranks with the same color differ in this coordinate only.
                int color = world.Rank - (coordinates[i] * stride);
                bool spansAllRanks = shape.Axes[i].Size == world.WorldSize;
                ProcessGroup? group = spansAllRanks ? world : await world.SplitAsync(color, coordinates[i]).ConfigureAwait(false);
                groups.Add(group!);
            }

            return new DeviceMesh(world, shape, [.. groups]);
        }
        catch
        {
            await DisposeSubgroupsAsync(world, groups).ConfigureAwait(false);
            throw;
        }
    }

    /// <summary>Returns a readable description of the grid, with one line per rank.</summary>
    public override string ToString() => Describe(world.WorldSize);

    /// <summary>Describes the grid with a line for each of its first ranks, and counts the rest.</summary>
    internal string Describe(int maxRanks)
    {
        var text = new StringBuilder($"mesh {Shape}");
        for (int rank = 0; rank < Math.Min(maxRanks, world.WorldSize); rank++)
        {
            int[] coordinates = Shape.CoordinatesOf(rank);
            text.Append($"\n  rank {rank}: {string.Join(", ", Shape.Axes.Select((axis, i) => $"{axis.Name} {coordinates[i]}"))}");
        }

        if (world.WorldSize > maxRanks) text.Append($"\n  and {Plural.Count(world.WorldSize - maxRanks, "more rank")}");
        return text.ToString();
    }

    /// <summary>Disposes the subgroups.</summary>
    public ValueTask DisposeAsync() => DisposeSubgroupsAsync(world, groups);

    private static async ValueTask DisposeSubgroupsAsync(ProcessGroup world, IEnumerable<ProcessGroup> groups)
    {
        foreach (ProcessGroup group in groups.Where(group => group != world)) await group.DisposeAsync().ConfigureAwait(false);
    }
}
