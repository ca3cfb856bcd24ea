namespace Skein.ParameterServer.Shards;

/// <summary>
/// The step that workers of a bulk-synchronous job (Valiant 1990) are in: one update with the sum of all workers' gradients, in the order
/// of their ids, once all have come. Not thread-safe.
/// </summary>
/// <remarks>If several shards clip by norm, the update also waits until a worker has added up their norms.</remarks>
internal sealed class SynchronousStep(ShardModel model, ShardGradients gradients, ClockTable clocks, ShardCounts counts, bool isOnlyShard)
    : IDisposable
{
    private readonly SortedDictionary<int, StagedPush> contributions = [];
    private StagedPush? mean;

    /// <summary>The sum of what the workers have found in the last complete step.</summary>
    public StepSum Last { get; private set; } = new(0, double.NaN, false);

    /// <summary>Tells whether the worker's gradients of this step have come.</summary>
    public bool Has(int worker) => contributions.ContainsKey(worker);

    /// <summary>Tells whether a push has the same clipping limits as the earlier ones of its step.</summary>
    public bool ClipsAlike(StagedPush push) => contributions.Count == 0 || contributions.Values.First().Clipping == push.Clipping;

    public void Add(StagedPush push) => contributions[push.Header.Worker] = push;

    /// <summary>Forgets that a worker asked to stop, which did not mean the steps that come.</summary>
    public void ForgetStop() => Last = Last with { Stop = false };

    /// <summary>Makes the update if nobody is waited for any more.</summary>
    public void ApplyWhenComplete()
    {
        if (contributions.Count == 0 || !clocks.Workers.All(contributions.ContainsKey)) return;
        StagedPush[] pushes = [.. contributions.Values];
        double weight = pushes.Sum(static push => push.Header.Weight);
        Last = new StepSum(
            pushes.Sum(static push => push.Header.Loss), weight,
            Last.Stop || pushes.Any(static push => push.Header.Flags.HasFlag(MessageFlags.Stop)));
        if (weight != 0)
        {
            Average(pushes, double.IsNaN(weight) ? 1 : (float)weight);
            bool limitsNorm = mean!.Clipping.LimitsNorm;
            if (limitsNorm) Last = Last with { SquaredNorm = gradients.SumSquares(mean) };
            if (isOnlyShard || !limitsNorm) Apply(mean.Header.Clock, Last.SquaredNorm);
        }

        foreach (StagedPush push in pushes)
        {
            counts.UpdateStaleness.Add(0);
            if (clocks.Contains(push.Header.Worker)) clocks.Set(push.Header.Worker, push.Header.Clock + 1);
            push.Release();
        }

        contributions.Clear();
    }

    /// <summary>Clips the complete step by its norm over all shards, and applies it. A repeated call does nothing.</summary>
    public void Apply(long clock, double squaredNorm)
    {
        if (mean is null || mean.Header.Clock != clock) return;
        gradients.Scale(mean, mean.Clipping.ComputeScale(squaredNorm));
        model.BeginUpdate();
        model.Apply(mean, mean.Header.LearningRate);
        ReleaseMean();
    }

    public void Dispose() => ReleaseMean();

    private void Average(StagedPush[] pushes, float weight)
    {
        ReleaseMean();
        mean = gradients.RentEmpty();
        mean.Header = pushes[0].Header;
        mean.Clipping = pushes[0].Clipping;
        foreach (StagedPush push in pushes) gradients.AddDense(push, mean);
        gradients.MergeRows(pushes.SelectMany(static push => push.Sparse), mean);
        gradients.Divide(mean, weight);
        gradients.Clamp(mean, (float)mean.Clipping.MaxValue);
    }

    private void ReleaseMean()
    {
        mean?.Release();
        mean = null;
    }
}

/// <summary>The sum of what all workers have found in a synchronous step, for the pulls after it.</summary>
/// <param name="Loss">The sum of their losses.</param>
/// <param name="Weight">The sum of their weights; not a number where they have none.</param>
/// <param name="Stop">Whether one of them asked to stop, in this step or before.</param>
/// <param name="SquaredNorm">The shard's part of the mean gradient's squared norm, if that is clipped.</param>
internal readonly record struct StepSum(double Loss, double Weight, bool Stop, double SquaredNorm = 0);
