using Skein.Core.Numerics;
using Skein.Training.Models;

namespace Skein.Jobs.Workers;

/// <summary>
/// Makes dropout reproducible among workers that are threads. They share LibTorch's generator, so they take turns in the forward pass, and
/// each seeds it from the step and its rank.
/// </summary>
internal sealed class GeneratorTurns(long seed, int rank) : ITrainerCallback
{
    private static readonly Lock Turn = new();

    private SplitMix64 seeds;
    private Action? unhook;

    public void OnFitStart(FitContext fit) => unhook = ModuleCalls.Hook(fit.Model, _ => Take(), output =>
    {
        Turn.Exit();
        return output;
    });

    public void OnStepStart(FitContext fit) => seeds = new SplitMix64(seed + ((long)rank << 32), fit.Position.TotalSteps);

    public void OnFitEnd(FitContext fit, TrainingReport report) => unhook?.Invoke();

    public void OnFitInterrupted(FitContext fit, Exception? exception)
    {
        while (Turn.IsHeldByCurrentThread) Turn.Exit();
        unhook?.Invoke();
    }

    private void Take()
    {
        Turn.Enter();
        random.manual_seed((long)(seeds.NextDouble() * uint.MaxValue)).Dispose();
    }
}
