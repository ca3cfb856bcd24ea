using System.Reflection;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A strategy as users write them (samples/OwnStrategy), in all places where those of the library can be.</summary>
public sealed class OwnStrategyTests
{
    [Fact]
    public async Task Its_state_comes_along_to_other_ranks()
    {
        float[] expected = (await RankThreads.Run(1, group => TrainAsync(group, null, epochs: 4)))[0].Average;
        var first = await RankThreads.Run(3, group => TrainAsync(group, null, epochs: 2));
        var saved = new TrainingState(first.Select(static rank => rank.State));
        var second = await RankThreads.Run(2, group => TrainAsync(group, saved, epochs: 2));
        Models.AssertClose(expected, second[0].Average, 1e-4, 1e-6);
        Assert.Equal(second[0].Average, second[1].Average);
        Assert.NotEqual(expected, first[0].Average);
    }

    [Fact]
    public void Every_hook_but_those_of_the_sampler_can_be_overridden_outside_the_assembly()
    {
        IEnumerable<string> internalHooks =
            from type in (Type[])[typeof(Strategy), typeof(GroupStrategy)]
            from method in type.GetMethods(BindingFlags.Instance | BindingFlags.NonPublic | BindingFlags.DeclaredOnly)
            where method is { IsVirtual: true } and ({ IsAssembly: true } or { IsFamilyAndAssembly: true })
            select method.Name;

        // Only Skein's asynchronous strategies deal out the samples themselves.
        Assert.Equal([nameof(Strategy.AssignSamples), nameof(Strategy.StartFit)], internalHooks.Order(StringComparer.Ordinal));
    }

    private static async Task<(float[] Average, IReadOnlyList<StateTensor> State)> TrainAsync(
        Collectives.ProcessGroup group, TrainingState? from, int epochs)
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Mlp(from is null ? 1 : 2);
        await using var strategy = new AveragedModel(group, decay: 0.9);
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1, momentum: 0.9), Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 25,
        };
        if (from is not null) trainer.Restore(from);
        await trainer.FitAsync(data, epochs);
        StateTensor[] state = [.. trainer.State().Select(static part => part.Copy())];
        strategy.Apply();
        trainer.Optimizer!.Dispose();
        return (Models.Parameters(model), state);
    }
}
