using Skein.ParameterServer.Wire;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// The step that workers of a bulk-synchronous job (Valiant 1990) are in: one update with the sum of all workers' gradients, in the order
/// of their ids, once all have come. Not thread-safe.
/// </summary>
internal sealed class SynchronousStep(ClockTable clocks, ShardCounts counts)
{
    private readonly SortedDictionary<int, StagedPush> contributions = [];

    /// <summary>The sum of what the workers have found in the last complete step.</summary>
    public StepSum Last { get; private set; } = new(0, double.NaN, false);

    /// <summary>Tells whether the worker's gradients of this step have come.</summary>
    public bool Has(int worker) => contributions.ContainsKey(worker);

    public void Add(StagedPush push) => contributions[push.Header.Worker] = push;

    /// <summary>Forgets that a worker asked to stop, which did not mean the steps that come.</summary>
    public void ForgetStop() => Last = Last with { Stop = false };

    /// <summary>Makes the update if nobody is waited for any more.</summary>
    public void ApplyWhenComplete(ShardModel model, StagingPool pool)
    {
        if (contributions.Count == 0 || !clocks.Workers.All(contributions.ContainsKey)) return;
        StagedPush[] pushes = [.. contributions.Values];
        double weight = pushes.Sum(static push => push.Header.Weight);
        Last = new StepSum(
            pushes.Sum(static push => push.Header.Loss), weight,
            Last.Stop || pushes.Any(static push => push.Header.Flags.HasFlag(MessageFlags.Stop)));
        if (weight != 0)
        {
            StagedPush sum = pool.Rent();
            model.Combine(pushes, double.IsNaN(weight) ? 1 : (float)weight, sum);
            model.Apply(sum, pushes[0].Header.LearningRate);
            sum.Release();
        }

        foreach (StagedPush push in pushes)
        {
            counts.UpdateStaleness.Add(0);
            if (clocks.Contains(push.Header.Worker)) clocks.Set(push.Header.Worker, push.Header.Clock + 1);
            push.Release();
        }

        contributions.Clear();
    }
}

/// <summary>The sum of what all workers have found in a synchronous step, for the pulls after it.</summary>
/// <param name="Loss">The sum of their losses.</param>
/// <param name="Weight">The sum of their weights; not a number where they have none.</param>
/// <param name="Stop">Whether one of them asked to stop, in this step or before.</param>
internal readonly record struct StepSum(double Loss, double Weight, bool Stop);
