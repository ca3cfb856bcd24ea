using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>Runs one custom training loop in plain TorchSharp and sharded, and compares the weights.</summary>
internal sealed class ComparedLoop(ProcessGroup? group, ShardedOptions options) : IDisposable
{
    private readonly List<(nn.Module Model, Strategy? Strategy)> models = [];

    public int Rank => group?.Rank ?? 0;

    public static async Task AssertEqualAsync(ShardedOptions options, Action<ComparedLoop> train, int ranks = 2)
    {
        float[] expected = Run(null);
        Assert.All(await RankThreads.Run(ranks, Run), actual => Models.AssertClose(expected, actual, 1e-4, 1e-5));

        float[] Run(ProcessGroup? group)
        {
            using DisposeScope scope = NewDisposeScope();
            using var loop = new ComparedLoop(group, options);
            train(loop);
            return loop.ReadWeights();
        }
    }

    public T Build<T>(Func<T> create)
        where T : nn.Module
    {
        T model = Models.Seeded(models.Count + 1, create);
        models.Add((model, group is null ? null : new ShardedDataParallel(group, options)));
        return model;
    }

    /// <summary>Returns an optimizer that is attached with the model.</summary>
    public optim.Optimizer Attach(nn.Module model)
    {
        optim.Optimizer optimizer = optim.SGD(model.parameters(), 0.1);
        StrategyOf(model)?.Attach(model, optimizer);
        return optimizer;
    }

    /// <summary>Returns an optimizer that the strategy has not seen, over the parameters whose names have a prefix.</summary>
    public optim.Optimizer Optimize(nn.Module model, string prefix = "")
    {
        IEnumerable<(string Name, TorchSharp.Modules.Parameter Parameter)> all = StrategyOf(model) is { } strategy
            ? strategy.OptimizedParameters(model).ByName().Select(static entry => (entry.Name, entry.Parameter))
            : model.named_parameters();
        return optim.SGD(
            [.. all.Where(entry => entry.Name.StartsWith(prefix, StringComparison.Ordinal)).Select(static entry => entry.Parameter)], 0.1);
    }

    /// <summary>Returns this rank's rows of a batch of twelve.</summary>
    public Tensor Draw(int seed, int width)
    {
        using var generator = new Generator((ulong)seed);
        Tensor batch = randn([12, width], generator: generator);
        return models[0].Strategy?.PartOf(batch) ?? batch;
    }

    public void Step(nn.Module model, optim.Optimizer optimizer)
    {
        if (StrategyOf(model) is { } strategy) strategy.Step(optimizer);
        else optimizer.step();
    }

    public void Dispose()
    {
        foreach ((nn.Module model, Strategy? strategy) in models)
        {
            strategy?.Dispose();
            model.Dispose();
        }
    }

    private Strategy? StrategyOf(nn.Module model) => models.Single(entry => entry.Model == model).Strategy;

    private float[] ReadWeights() =>
    [
        .. models.SelectMany(static entry => entry.Strategy is null
            ? Models.Parameters(entry.Model)
            : Models.Parameters(entry.Strategy, entry.Model)),
    ];
}
