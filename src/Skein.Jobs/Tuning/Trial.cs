using System.Globalization;
using System.Text.Json.Serialization;
using Skein.Jobs.Tuning.Space;

namespace Skein.Jobs.Tuning;

/// <summary>The state of a <see cref="Trial"/>.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<TrialState>))]
public enum TrialState
{
    /// <summary>Started and not ended. A resumed study continues it.</summary>
    [JsonStringEnumMemberName("running")]
    Running,

    /// <summary>Evaluated on part of the budget. <see cref="Asha"/> promotes it if it ranks high enough.</summary>
    [JsonStringEnumMemberName("paused")]
    Paused,

    /// <summary>Trained on the whole budget, or until early stopping.</summary>
    [JsonStringEnumMemberName("completed")]
    Completed,

    /// <summary>The loss or the value became NaN or infinite.</summary>
    [JsonStringEnumMemberName("diverged")]
    Diverged,

    /// <summary>Crashed, was killed repeatedly, or had an invalid combination of options.</summary>
    [JsonStringEnumMemberName("failed")]
    Failed,
}

/// <summary>One choice of parameters, and its result so far. Immutable.</summary>
/// <param name="Number">The trial's place in the study, from 0; -1 for <see cref="StudyResult.Defaults"/>.</param>
/// <param name="Parameters">The searched values by name; each is a double, a long, a bool or a string.</param>
public sealed record Trial(int Number, IReadOnlyDictionary<string, object> Parameters)
{
    /// <summary>The trial's state.</summary>
    public TrialState State { get; init; }

    /// <summary>The latest value of the metric; null before the first, and if the trial has diverged or failed.</summary>
    public double? Value => State is TrialState.Diverged or TrialState.Failed || Values.Count == 0 ? null : Values[^1];

    /// <summary>The metric at each rung that the trial has reached. Without a scheduler, there is one rung.</summary>
    public IReadOnlyList<double> Values { get; init; } = [];

    /// <summary>The unit of the values, from <see cref="TrainSummary.Units"/>; null if they have none.</summary>
    public string? Unit { get; init; }

    /// <summary>The fraction of the whole budget that the trial has been given, above 0 and at most 1.</summary>
    public double Budget { get; init; } = 1;

    /// <summary>The optimizer steps that a job has trained, over all its rungs; 0 for a function.</summary>
    public long Steps { get; init; }

    /// <summary>A job's run directory; null for a function.</summary>
    public string? RunDirectory { get; init; }

    /// <summary>Why the trial diverged or failed; otherwise null.</summary>
    public string? Failure { get; init; }

    internal bool IsDefaults => Number == Core.Runs.StudyFiles.DefaultsNumber;

    /// <summary>Its name in a message.</summary>
    internal string Title => IsDefaults ? "the run with the default options" : $"trial {Number}";

    /// <summary>Returns a parameter as a number.</summary>
    /// <exception cref="KeyNotFoundException">The space has no such parameter.</exception>
    /// <exception cref="FormatException">Its value is text.</exception>
    public double this[string name] => Convert.ToDouble(Parameters[name], CultureInfo.InvariantCulture);

    /// <summary>Returns the parameters as <c>name=value</c> pairs.</summary>
    public string DescribeParameters() => string.Join(' ', Parameters.Select(static entry => $"{entry.Key}={Dimension.Text(entry.Value)}"));

    /// <summary>Returns a job with the options that the parameters name set to their values.</summary>
    /// <exception cref="UsageException">A parameter is not an option, or has the wrong type.</exception>
    public JobSpec ApplyTo(JobSpec spec) =>
        Parameters.Aggregate(spec, static (changed, entry) => changed.With(entry.Key, Dimension.Text(entry.Value)));
}
