using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Zoo;

/// <summary>A strategy with settings in which it promises the result of one process.</summary>
/// <param name="Name">Its name in the tables.</param>
/// <param name="Create">Creates it for a rank; null for parameter servers, which the test must start first.</param>
internal sealed record ZooStrategy(string Name, Func<DeviceMesh, nn.Module, Strategy>? Create)
{
    private static readonly TensorParallelPlan Plan = new(new("up", TensorParallelKind.Column), new("down", TensorParallelKind.Row));

    public static IReadOnlyList<ZooStrategy> All { get; } =
    [
        OfGroup("ddp"),
        OfGroup("overlap"),
        OfGroup("zero1"),
        OfGroup("zero2"),
        OfGroup("zero3"),
        OfGroup("zero3 by block", static group => new ShardedDataParallel(group, new() { Units = IsBlock })),
        OfMesh("pipeline", new(), static ranks => new(pipeline: ranks)),
        OfMesh("tensor", new() { Tensor = Plan }, static ranks => new(tensor: ranks)),
        OfMesh("pipeline+ddp", new(), static _ => new(data: 2, pipeline: 2)) with { Ranks = [4] },
        OfMesh("tensor+zero3", new() { Tensor = Plan, Sharded = new() }, static _ => new(data: 2, tensor: 2)) with { Ranks = [4] },
        OfGroup("auto", static group => new AutoStrategy(group)),
        new("servers", null),
        OfGroup("local", static group => new LocalSgd(group, new() { LocalSteps = 1 })) with { AveragesModels = true },
        OfGroup("gossip") with { AveragesModels = true, IsExactForOneStep = true },
    ];

    /// <summary>The numbers of ranks to try. A mesh of two axes needs four.</summary>
    public int[] Ranks { get; init; } = [2, 3];

    public Func<int, MeshShape> ShapeOf { get; init; } = static ranks => new(data: ranks);

    /// <summary>Whether the ranks average their models, which is exact only for plain SGD and equal shares of the loss terms.</summary>
    public bool AveragesModels { get; init; }

    /// <summary>Whether the training must be completed after every step, because the ranks' models drift apart.</summary>
    public bool IsExactForOneStep { get; init; }

    // Sharding finds such units by itself only in models of several megabytes.
    private static bool IsBlock(string name, nn.Module module) => module is ZooModels.Block or ZooModels.Attention;

    private static ZooStrategy OfGroup(string name) => OfGroup(name, group => Strategies.Create(name, group));

    private static ZooStrategy OfGroup(string name, Func<ProcessGroup, Strategy> create) =>
        new(name, (mesh, _) => create(mesh[MeshShape.Data]));

    private static ZooStrategy OfMesh(string name, MeshOptions options, Func<int, MeshShape> shapeOf) =>
        new(name, (mesh, model) => MeshStrategy.Create(mesh, model, options)) { ShapeOf = shapeOf };
}
