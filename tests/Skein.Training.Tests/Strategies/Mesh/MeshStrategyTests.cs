using Skein.Collectives.Recording;
using Skein.TestKit;
using Skein.Training.Compression;
using Skein.Training.Models;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Meshes;

/// <summary>What is put together for a mesh trains as one process does.</summary>
public class MeshStrategyTests
{
    private static readonly Strategies.Training Training = new() { Model = Model, Data = static () => Models.Data(count: 48) };

    private static Sequential Model() => nn.Sequential(nn.Linear(20, 32), nn.Tanh(), nn.Linear(32, 16), nn.Tanh(), nn.Linear(16, 5));

    [Theory]
    [InlineData("dp=4", null, false, typeof(DataParallel))]
    [InlineData("dp=4", ZeroStage.Gradients, false, typeof(ShardedDataParallel))]
    [InlineData("dp=2,pp=2", ZeroStage.OptimizerState, true, typeof(PipelineParallel))]
    [InlineData("dp=2,tp=2", null, false, typeof(TensorParallel))]
    [InlineData("pp=2,tp=2", null, false, typeof(PipelineParallel))]
    [Trait("Tier", "Full")]
    public async Task Every_shape_of_a_mesh_trains_as_one_process_does(string mesh, ZeroStage? stage, bool checkpoints, Type outermost)
    {
        var shape = MeshShape.Parse(mesh);
        Strategies.Outcome single = await Training.Run(new SingleProcess());
        Strategies.Outcome[] ranks = await OnMesh(shape, async (mesh, model) =>
        {
            Strategy strategy = MeshStrategy.Create(mesh, model, new MeshOptions
            {
                Sharded = stage is { } divided ? new ShardedOptions { Stage = divided } : null,
                Tensor = shape[MeshShape.Tensor] > 1 ? TensorParallelPlan.Mlp(model) : null,
                ActivationCheckpointing = checkpoints,
            });
            Assert.IsType(outermost, strategy);
            return await (Training with { Model = () => model }).Run(strategy);
        });
        Strategies.AssertSame(single, ranks);
    }

    [Theory]
    [InlineData("dp=2,tp=2", ZeroStage.Parameters)]
    [InlineData("dp=2,pp=2", ZeroStage.Gradients)]
    [Trait("Tier", "Full")]
    public async Task Sharded_gradients_leave_in_the_last_backward_pass_and_before_stages_wait_for_each_other(string mesh, ZeroStage stage)
    {
        var shape = MeshShape.Parse(mesh);
        Strategies.Training step = Training with { Data = static () => Models.Data(count: 16), Accumulation = 3, Epochs = 1 };
        Strategies.Outcome single = await (step with { Model = () => Observed([]) }).Run(new SingleProcess());
        string recorders = Directory.CreateTempSubdirectory("skein-mesh-").FullName;
        try
        {
            (Strategies.Outcome Outcome, List<bool> HaveLeft)[] ranks = await OnMesh(
                shape,
                async (mesh, _) =>
                {
                    var haveLeft = new List<bool>();
                    Sequential model = Models.Seeded(1, () => Observed(haveLeft));
                    Strategy strategy = MeshStrategy.Create(mesh, model, new MeshOptions
                    {
                        Sharded = new ShardedOptions { Stage = stage, Overlap = false },
                        Tensor = shape[MeshShape.Tensor] > 1 ? TensorParallelPlan.Mlp(model) : null,
                        Pipeline = shape[MeshShape.Pipeline] > 1 ? new PipelineOptions { LayersPerChunk = [6, 2] } : null,
                    });
                    return (await (step with { Model = () => model }).Run(strategy), haveLeft);
                },
                recorders);
            Strategies.AssertSame(single, [.. ranks.Select(static rank => rank.Outcome)]);
            // The last stage has none of the observed layers.
            Assert.All(ranks, static rank => Assert.True(rank.HaveLeft is [] or [false, false, true], string.Join(", ", rank.HaveLeft)));
            Assert.NotEmpty(ranks[0].HaveLeft);
            Assert.All(FlightRecording.ReadAll(recorders), static rank => Assert.DoesNotContain(
                rank.Entries.TakeWhile(call => call != rank.Entries.Last(static other => other.Collective == "ReduceScatter")),
                static call => call.File.EndsWith("PipelineParallel.cs", StringComparison.Ordinal)));
        }
        finally
        {
            Directory.Delete(recorders, recursive: true);
        }
    }

    /// <summary>A model that tells in the middle of a backward pass whether a layer behind that has no gradient any more.</summary>
    private static Sequential Observed(List<bool> haveLeft)
    {
        Linear later = nn.Linear(16, 16);
        var observer = new Observer(() => haveLeft.Add(later.weight.grad is null));
        return nn.Sequential(nn.Linear(20, 32), nn.Tanh(), nn.Linear(32, 16), observer, nn.Tanh(), later, nn.Tanh(), nn.Linear(16, 5));
    }

    private sealed class Observer(Action reached) : nn.Module<Tensor, Tensor>(nameof(Observer))
    {
        public override Tensor forward(Tensor input) => is_grad_enabled() ? BackwardNotice.At(input, reached) : input.alias();
    }

    [Fact]
    public async Task A_dimension_of_one_rank_takes_part_when_it_has_options()
    {
        string[] ranks = await OnMesh(new MeshShape(), static (mesh, model) =>
        {
            using Strategy plain = MeshStrategy.Create(mesh, model);
            using Strategy pipeline = MeshStrategy.Create(mesh, model, new MeshOptions { Pipeline = new PipelineOptions() });
            return Task.FromResult($"{plain.GetType().Name} {pipeline.GetType().Name}");
        });
        Assert.Equal(["DataParallel PipelineParallel"], ranks);
    }

    [Fact]
    public async Task What_does_not_fit_the_mesh_is_refused()
    {
        string[] ranks = await OnMesh(new MeshShape(data: 2, tensor: 2), static (mesh, model) =>
        {
            string noPlan = Assert.Throws<ArgumentException>(() => MeshStrategy.Create(mesh, model)).Message;
            var both = new MeshOptions
            {
                Tensor = TensorParallelPlan.Mlp(model),
                Sharded = new ShardedOptions(),
                Data = new DataParallelOptions { Compression = new CompressionOptions { Rules = CompressionRules.Parse("int8") } },
            };
            return Task.FromResult($"{noPlan}; {Assert.Throws<ArgumentException>(() => MeshStrategy.Create(mesh, model, both)).Message}");
        });
        Assert.All(ranks, static message => MessageAssert.Names("dp=2,pp=1,tp=2…Tensor; …Compression…Sharded", message));
    }

    private static Task<T[]> OnMesh<T>(MeshShape shape, Func<DeviceMesh, Sequential, Task<T>> body, string? recorders = null) =>
        RankThreads.Run(shape.WorldSize, recorders, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, shape);
            using Sequential model = Models.Seeded(1, Model);
            return await body(mesh, model);
        });
}
