using Skein.Jobs.Tuning.Samplers;
using Skein.Jobs.Tuning.Trials;

namespace Skein.Jobs.Tuning;

/// <summary>
/// The settings of a hyperparameter search. Run it on a function with <see cref="MinimizeAsync"/> or <see cref="MaximizeAsync"/>, or on
/// training jobs with <see cref="JobTuner"/>. Immutable.
/// </summary>
/// <param name="Space">The parameters to search.</param>
public sealed record Study(SearchSpace Space)
{
    private const int DefaultTrials = 20, MaxTrials = 100_000, MaxParallel = 1024;

    /// <summary>
    /// The number of trials, from 1 to 100,000, including those before a resume. Default: 20, or the whole grid. No combination is tried
    /// twice, so a small discrete space gives fewer.
    /// </summary>
    public int? Trials { get; init; }

    /// <summary>The number of trials that run at once, from 1 to 1,024. With 1, the default, the seed determines the whole study.</summary>
    public int Parallel { get; init; } = 1;

    /// <summary>The sampler. Default: <see cref="Sampler.Tpe"/>.</summary>
    public Sampler Sampler { get; init; }

    /// <summary>Pauses trials and promotes the best. Null, the default, gives every trial the whole budget.</summary>
    public Asha? Scheduler { get; init; }

    /// <summary>The sampler's seed. Default: 0.</summary>
    public long Seed { get; init; }

    /// <summary>The local folder of the journal, and of the trials' run directories. Null keeps a function's study in memory.</summary>
    public string? Directory { get; init; }

    /// <summary>
    /// Whether to continue the study in <see cref="Directory"/>, if there is one. Only <see cref="Trials"/> and <see cref="Parallel"/> may
    /// differ from its settings.
    /// </summary>
    public bool Resume { get; init; }

    /// <summary>Called after a trial has started, been promoted or ended, and the journal has recorded it. One call at a time.</summary>
    public Action<Trial>? TrialChanged { get; init; }

    /// <summary>The number of trials to run.</summary>
    internal int TrialCount => Sampler == Sampler.Grid
        ? (int)Math.Min(Sampling.GridSize(Space), Trials ?? int.MaxValue)
        : Trials ?? DefaultTrials;

    /// <summary>Searches for the parameters with the smallest value of a function.</summary>
    /// <param name="objective">
    /// Evaluates a trial, with its <see cref="Trial.Budget"/> if there is a scheduler; called on up to <see cref="Parallel"/> threads at
    /// once. An exception fails the trial, and a NaN or infinite value marks it as diverged.
    /// </param>
    /// <param name="cancellationToken">Stops the study once the calls in progress have returned.</param>
    /// <exception cref="UsageException">A setting is invalid, or the directory has another study or is in use.</exception>
    public Task<StudyResult> MinimizeAsync(Func<Trial, double> objective, CancellationToken cancellationToken = default) =>
        StudyLoop.RunAsync(this, new FunctionTrials(objective, maximizes: false), cancellationToken);

    /// <summary>Searches for the parameters with the largest value of a function.</summary>
    /// <inheritdoc cref="MinimizeAsync"/>
    public Task<StudyResult> MaximizeAsync(Func<Trial, double> objective, CancellationToken cancellationToken = default) =>
        StudyLoop.RunAsync(this, new FunctionTrials(objective, maximizes: true), cancellationToken);

    /// <exception cref="UsageException">A setting is invalid.</exception>
    internal void Validate()
    {
        if (!Enum.IsDefined(Sampler)) throw new UsageException($"unknown sampler {Sampler}");
        Usage.Within("--trials", Trials ?? 1, 1, MaxTrials);
        Usage.Within("--parallel", Parallel, 1, MaxParallel);
        if (TrialCount > MaxTrials)
        {
            throw new UsageException($"the grid has more than {MaxTrials:N0} combinations: limit it with --trials");
        }

        Scheduler?.Validate();
        if (Resume && Directory is null) throw new UsageException("--resume needs --run-dir DIR, the study to resume");
    }
}
