using Skein.Training.Compression;

namespace Skein.Jobs.Strategies;

/// <summary>The rounds and the outer optimizer of local SGD. The defaults aim at the quality of one process.</summary>
/// <remarks>
/// On N workers, the default rate of Adam, AdamW and Muon is the cube root of N times the usual one, and at most twice the usual one. With
/// more than 16 local steps, <c>--outer-learning-rate</c> or <c>--outer-momentum</c>, the rate is the usual one, and the momentum of
/// <c>--outer diloco</c> defaults to 0.9 instead of 0.3. Gossip raises the rate in the same way, unless it compresses or partitions.
/// </remarks>
internal sealed record LocalSgdRecipe(LocalSgdOptions Options, bool RaisesAdamRate)
{
    private const int LongestShortRound = 16;

    // With Adam, workers drift apart faster the smaller their shares are, so a default round has this many steps over all workers.
    private const int AdamStepsOfAllWorkers = 32, FewestAdamSteps = 4;

    // DiLoCo's 0.9 is meant for hundreds of local steps, and overshoots after a few. With this, its rate of 0.7 adds up to 1.
    private const double ShortRoundMomentum = 0.3;

    /// <summary>Chooses the recipe for the optimizer of a job's plan, which is null until its data is read.</summary>
    /// <exception cref="UsageException">Two options conflict.</exception>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    public static LocalSgdRecipe Choose(ValidatedJob asked, string? optimizer) =>
        Choose(asked.Spec, ResolvedJob.OpenStrategy(asked, asked.Spec.Outer), asked.WorldSize, asked.Compression, optimizer);

    /// <summary>Chooses the settings for a user's program, whose optimizer is unknown and whose learning rate stays as it is.</summary>
    /// <inheritdoc cref="Choose(ValidatedJob, string)" path="/exception"/>
    public static LocalSgdOptions ChooseForProgram(JobSpec spec, int ranks) =>
        Choose(spec, ResolvedGroup.CreateEmpty(), ranks, CompressionSettings.Read(spec), optimizer: null).Options;

    private static LocalSgdRecipe Choose(
        JobSpec spec, ResolvedGroup resolved, int ranks, CompressionOptions? compression, string? optimizer)
    {
        var usual = new LocalSgdOptions();
        bool shortensRounds = optimizer is not null && OptimizerChoice.NormalizesGradients(optimizer);
        int steps = resolved.Choose("local-steps", usual.LocalSteps);
        int fragments = resolved.Choose("fragments", usual.Fragments);
        long synchronousSteps = resolved.Choose("synchronous-steps", usual.SynchronousSteps);
        fragments = spec.Fragments ?? fragments;
        // Muon's few, long steps part even two workers quickly.
        int adaptedSteps = optimizer == OptimizerChoice.MuonName ? FewestAdamSteps : AdamStepsOfAllWorkers / ranks;
        if (shortensRounds) steps = Math.Min(steps, Math.Max(adaptedSteps, Math.Max(FewestAdamSteps, fragments)));
        steps = spec.LocalSteps ?? steps;

        // A user who sets long rounds or the outer step size expects the paper's other settings.
        bool isTunedHere = steps <= LongestShortRound && spec is { OuterLearningRate: null, OuterMomentum: null };
        LocalSgdOptions options = ChooseOuter(spec, resolved, steps, isTunedHere) with
        {
            SynchronousSteps = spec.SynchronousSteps ?? synchronousSteps,
            Fragments = fragments,
            Compression = compression,
        };
        options.Validate();
        return new(options, isTunedHere);
    }

    private static LocalSgdOptions ChooseOuter(JobSpec spec, ResolvedGroup resolved, int steps, bool isTunedHere)
    {
        string outer = resolved.Choose("outer", "average");
        bool isDiLoCo = (spec.Outer ?? outer) == "diloco";
        if (!isDiLoCo && ((string[])["--outer-learning-rate", "--outer-momentum"]).FirstOrDefault(spec.Has) is { } option)
        {
            throw new UsageException($"{option} needs --outer diloco");
        }

        LocalSgdOptions published = isDiLoCo ? LocalSgdOptions.DiLoCo(steps) : new() { LocalSteps = steps };
        double usualMomentum = isDiLoCo && isTunedHere ? ShortRoundMomentum : published.OuterMomentum;
        double rate = resolved.Choose("outer-learning-rate", published.OuterLearningRate);
        double momentum = resolved.Choose("outer-momentum", usualMomentum);
        return published with { OuterLearningRate = spec.OuterLearningRate ?? rate, OuterMomentum = spec.OuterMomentum ?? momentum };
    }
}
