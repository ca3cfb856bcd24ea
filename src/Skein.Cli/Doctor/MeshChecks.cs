using System.CommandLine;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Training;

namespace Skein.Cli.Doctor;

/// <summary>Tries a device mesh with all its ranks in this process.</summary>
internal static class MeshChecks
{
    private const string Name = "mesh";

    // Each is a thread that waits for the others.
    private const int MaxRanks = 64;

    public static readonly Option<string?> Mesh = NewOption.Text(
        "--mesh", "M", "Also test a device mesh, for example dp=2,pp=2, and print each rank's coordinates");

    /// <summary>Reads the mesh to try, where <see cref="Usage.Of"/> watches.</summary>
    /// <exception cref="UsageException">It is larger than can be tried here.</exception>
    public static MeshShape Read(string text)
    {
        var shape = MeshShape.Parse(text);
        return shape.WorldSize <= MaxRanks
            ? shape
            : throw new UsageException(
                $"{Mesh.Name} {shape} has {shape.WorldSize} ranks, but doctor can test at most {MaxRanks}");
    }

    public static Finding Try(MeshShape shape)
    {
        try
        {
            string[] grids = Task.Run(() => AddUpAsync(shape)).Block();
            return Finding.Ok(Name, grids[0]);
        }
        catch (Exception error) when (error is SkeinException or IOException or InvalidOperationException)
        {
            return Finding.Failed(Name, $"mesh {shape} could not exchange data: {error.Message}", "see the tcp and shm checks");
        }
    }

    private static async Task<string[]> AddUpAsync(MeshShape shape)
    {
        var groups = await ProcessGroup.CreateInProcessAsync(
            shape.WorldSize, new ProcessGroupOptions { Timeout = TimeSpan.FromSeconds(30) });
        return await Task.WhenAll(groups.Select(group => Task.Run(async () =>
        {
            await using ProcessGroup world = group;
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(world, shape);
            foreach ((string axis, int size) in shape.Axes)
            {
                int[] sum = [mesh[axis].Rank];
                mesh[axis].AllReduce<int>(sum);
                if (sum[0] != size * (size - 1) / 2) throw new InvalidOperationException($"wrong sum {sum[0]} on axis {axis}");
            }

            return mesh.ToString();
        })));
    }
}
