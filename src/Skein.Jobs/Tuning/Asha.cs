namespace Skein.Jobs.Tuning;

/// <summary>
/// Asynchronous successive halving (Li et al. 2020, "A system for massively parallel hyperparameter tuning"). Every trial starts with a
/// small part of the budget and pauses. Whenever a slot is free, a paused trial that is among the best of its rung is promoted to the next
/// one; otherwise a new trial starts. Immutable.
/// </summary>
public sealed record Asha
{
    private const int MaxRungs = 10, LargestFactor = 100;

    /// <summary>One in this many trials is promoted, to this many times the budget. From 2 to 100. Default: 3.</summary>
    public int ReductionFactor { get; init; } = 3;

    /// <summary>The number of budgets, from 2 to 10. Default: 3, which are a ninth, a third and the whole.</summary>
    public int Rungs { get; init; } = 3;

    internal void Validate()
    {
        Usage.Within("--reduction-factor", ReductionFactor, 2, LargestFactor);
        Usage.Within("--rungs", Rungs, 2, MaxRungs);
    }

    internal double BudgetOf(int rung) => 1 / Math.Pow(ReductionFactor, Rungs - 1 - rung);

    /// <summary>Returns the paused trial to promote, or null.</summary>
    /// <param name="trials">The trials that compete with each other.</param>
    /// <param name="cost">Maps a value to a number of which less is better.</param>
    /// <param name="isEnding">
    /// Whether nothing else is left to do. The best of a rung is then promoted however few have reached it, so that one trial completes.
    /// </param>
    internal Trial? FindPromotion(IReadOnlyList<Trial> trials, Func<double, double> cost, bool isEnding) => Enumerable.Range(0, Rungs - 1)
        .Reverse()
        .SelectMany(rung =>
        {
            // A trial that failed on a higher rung gives up its place.
            Trial[] reached = [.. trials.Where(trial => trial.Value is not null && trial.Values.Count > rung)];
            return reached.OrderBy(trial => cost(trial.Values[rung]))
                .Take(Math.Max(isEnding ? 1 : 0, reached.Length / ReductionFactor))
                .Where(trial => trial.State == TrialState.Paused && trial.Values.Count == rung + 1);
        })
        .FirstOrDefault();
}
