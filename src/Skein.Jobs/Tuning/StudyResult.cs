using Skein.Jobs.Tuning.Trials;

namespace Skein.Jobs.Tuning;

/// <summary>The outcome of a study. Immutable.</summary>
/// <param name="Metric">The name of the metric; <c>value</c> for a function.</param>
/// <param name="Direction"><c>minimize</c> or <c>maximize</c>.</param>
/// <param name="Trials">All trials, by number.</param>
/// <param name="RunDirectory">The absolute path of the study's folder; null if it has none.</param>
public sealed record StudyResult(string Metric, string Direction, IReadOnlyList<Trial> Trials, string? RunDirectory)
{
    /// <summary>The completed trial with the best value; null if every trial diverged or failed.</summary>
    public Trial? Best => Rank().FirstOrDefault(static trial => trial.State == TrialState.Completed);

    /// <summary>The unit of the metric, such as the target's name for <c>rmse</c>; null for a plain ratio, or if it is unknown.</summary>
    public string? Unit => Best?.Unit;

    /// <summary>
    /// The job without the searched options, trained fully and scored like the trials, or else with a <see cref="Trial.Failure"/>. Null for
    /// a function, with <see cref="JobTuner.SkipDefaults"/>, and if no trial completed.
    /// </summary>
    public Trial? Defaults { get; init; }

    /// <summary>Whether <see cref="Best"/> is strictly better than <see cref="Defaults"/>; null unless both have a value.</summary>
    public bool? BeatsDefaults
    {
        get
        {
            if (Best?.Value is not { } best || Defaults?.Value is not { } defaults) return null;
            return Direction == TrialRunner.Maximize ? best > defaults : best < defaults;
        }
    }

    /// <summary>The optimizer steps of all <see cref="Trials"/> together.</summary>
    public long Steps => Trials.Sum(static trial => trial.Steps);

    /// <summary>Why no trial completed, with the most frequent cause; null if one did.</summary>
    public string? Failure => Best is null && Trials.GroupBy(static trial => trial.Failure).MaxBy(Enumerable.Count)?.First() is { } example
        ? $"all {Trials.Count} trials diverged or failed; trial {example.Number}: {example.Failure}"
        : null;

    /// <summary>
    /// Returns the trials that have a value, best first. Values of different rungs are not comparable, so completed trials come first,
    /// then the others by rung.
    /// </summary>
    public IReadOnlyList<Trial> Rank() =>
    [
        .. Trials.Where(static trial => trial.Value is not null)
            .OrderByDescending(static trial => trial.State == TrialState.Completed ? int.MaxValue : trial.Values.Count)
            .ThenBy(trial => Direction == TrialRunner.Maximize ? -trial.Value : trial.Value),
    ];
}
