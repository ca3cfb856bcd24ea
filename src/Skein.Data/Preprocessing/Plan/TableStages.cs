using Skein.Data.Preprocessing.Checks;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Plan;

/// <summary>The stages of a kind of task, in sections. Training runs all of them, and other users of a table only some.</summary>
/// <param name="Splitting">Choose the columns and the target, and give each row its role. Export needs no others.</param>
/// <param name="Fitting">Fit the preprocessing to the training rows. A federation's site skips them.</param>
/// <param name="Checks">Only add notices, and may run without the fitting stages.</param>
/// <param name="Schema">Find what the draft of a federation's schema needs. They run on their own.</param>
internal sealed record TableStages(
    IReadOnlyList<TableStage> Splitting, IReadOnlyList<TableStage> Fitting, IReadOnlyList<TableStage> Checks,
    IReadOnlyList<TableStage> Schema)
{
    /// <summary>The stages of a model that predicts one column from the others.</summary>
    public static TableStages Supervised { get; } = new(
        Splitting:
        [
            new SplitColumnStage(),
            new WindowInputStage(),
            new WindowStage(),
            new RoleStage(),
            new TypeStage(),
            new InputStage(),
            new TargetKindStage(),
            new TargetStage { PrecedesOutlierStage = true },
            new KeyStage(),
            new TestKeyStage(),
            new SplitStage(),
        ],
        Fitting:
        [
            new OutlierStage(),
            new AnchorStage(),
            new IntegerKeyStage(),
            new ColumnStatisticsStage(),
            new TrainingSampleStage(),
            new TargetScaleStage(),
            new WeightStage(),
            new CategoryTallyStage(),
            new EncoderStage(),
            new TextProbeStage(),
            new EpisodeStage(),
            new QuantileStage(),
            new PreprocessorStage(),
            new TestCountStage(),
            new TestDataStage(),
            new TestWeightStage(),
        ],
        Checks:
        [
            new AnchorStage(),
            new SplitCheck(),
            new TrainingSampleStage(),
            new LeakageCheck(),
            new ClassCheck(),
            new FrequentInputCheck(),
        ],
        Schema: [new TypeStage(), new TargetKindStage(), new TargetStage()]);

    /// <summary>The stages of training. One that two sections need runs once.</summary>
    public IReadOnlyList<TableStage> All => [.. Splitting.Concat(Fitting).Concat(Checks).DistinctBy(static stage => stage.GetType())];
}
