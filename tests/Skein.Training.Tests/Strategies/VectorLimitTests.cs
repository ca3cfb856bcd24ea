using System.Runtime.CompilerServices;
using Skein.Collectives;
using Skein.Training.Compression;
using Skein.Training.Models;
using Skein.Training.Strategies.Auto;
using Skein.Training.Strategies.DataParallelism;
using Skein.Training.Strategies.LocalUpdates;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public sealed class VectorLimitTests
{
    [Theory]
    [InlineData("fp16", 1)]
    [InlineData("bf16", 1)]
    [InlineData("int8", 1)]
    [InlineData("randomk:0.5", 1)]
    [InlineData("topk:0.1", 64)]
    public void The_longest_vector_just_fits_an_array(string method, long payloads)
    {
        var spec = CompressionSpec.Parse(method);
        int max = (int)VectorLimit.CountMaxValues(spec, warmupSteps: 0, ranks: 64);

        Assert.InRange(payloads * spec.CreateCodec(seed: 0).MaxEncodedLength(max), 0.99 * Array.MaxLength, Array.MaxLength);
    }

    [Fact]
    public Task Gossip_names_its_limit() => RefusesAsync("limit of gossip is 535,000,000", static (group, model) =>
    {
        using var strategy = new Gossip(group);
        Prepare(strategy, model, isChanged: true);
    });

    [Fact]
    public Task Backup_workers_name_their_limit() => RefusesAsync("7,200,000,000 trainable parameters", static (group, model) =>
    {
        using BackupWorkers strategy = BackupWorkers.CreateAsync(group, backups: 1).GetAwaiter().GetResult();
        Prepare(strategy, model, isChanged: true);
    });

    [Fact]
    public Task Local_sgd_names_the_fragments_that_it_needs() => RefusesAsync("Fragments) to 4 or more", static (group, model) =>
    {
        using var outer = new OuterOptimizer(new());
        outer.Prepare(group, model, static parameter => parameter, isChanged: true);
    });

    [Fact]
    public Task Compression_names_the_parameter() => RefusesAsync("'0.weight' has 1,800,000,000 values", static (group, model) =>
    {
        var spec = CompressionSpec.Parse("fp16");
        NamedParameter[] first = [.. ModelParameters.Of(model).Take(1)];
        using var bucket = new CompressedBucket(group, first, spec, new() { Rules = new(spec) }, 0, TaskScheduler.Default);
    });

    [Theory]
    [InlineData(1, true)]
    [InlineData(2, false)]
    public void The_automatic_strategy_takes_local_steps_only_if_they_fit(int layers, bool isLocal)
    {
        using var scope = NewDisposeScope();
        using Sequential model = CreateModel(layers);
        SyncCosts costs = AutoStrategy.DescribeModel(model, ranks: 4) with { Link = new(1e-3, 1e6), ComputeSeconds = 1 };

        SyncMethod method = costs.Choose(SyncCosts.MaxLocalSteps);

        Assert.Equal((isLocal, true), (method.IsLocal, method.IsCompressed));
    }

    private static async Task RefusesAsync(string expected, Action<ProcessGroup, nn.Module> attach)
    {
        string[] messages = await RankThreads.Run(2, group =>
        {
            using var scope = NewDisposeScope();
            using Sequential model = CreateModel(layers: 4);
            return Assert.Throws<NotSupportedException>(() => attach(group, model)).Message;
        });
        Assert.All(messages, message => Assert.Contains(expected, message, StringComparison.Ordinal));
    }

    // The strategy's own part of Attach, which would refuse the meta device first.
    [UnsafeAccessor(UnsafeAccessorKind.Method)]
    private static extern void Prepare(Strategy strategy, nn.Module model, bool isChanged);

    // Each layer has 1.8 billion parameters, without memory.
    private static Sequential CreateModel(int layers) => nn.Sequential(Enumerable.Range(0, layers)
        .Select(static nn.Module<Tensor, Tensor> (_) => nn.Linear(new Parameter(empty([30_000, 60_000], device: META)))));
}
