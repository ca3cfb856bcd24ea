using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;
using Skein.Preprocessing.Series;

namespace Skein.Data.Anomalies;

/// <summary>Plans the preparation of an anomaly detector's table, which has no target.</summary>
internal static class DetectorPlan
{
    // A threshold for rare false alarms needs more held-out rows than a metric does.
    private const double HeldOutShare = 0.3;

    /// <summary>Returns a plan with a detector's stages.</summary>
    /// <param name="plan">Has the user's options.</param>
    /// <param name="learnsContext">Whether the group and time columns may become a <see cref="DetectorContext"/>.</param>
    public static TablePlan From(TablePlan plan, bool learnsContext)
    {
        DataRuleSet rules = plan.Rules;
        TableStage[] windowCounters = rules.ModelsSeriesContext ? [new WindowCounterStage()] : [];
        TableStage[] context = learnsContext ? [new ContextStage()] : [];
        TableStage counters = rules.ModelsSeriesContext ? new CounterStage() : new RisingColumnStage();
        TableStage[] rowNames = rules.LeavesOutRowNames ? [new RowNameStage()] : [];
        return WithoutTarget(plan) with
        {
            Stages = ListStages([.. windowCounters, new WindowStage(), .. context], [new UnscoredColumnStage(), .. rowNames, counters]),
            WindowStatistics = rules.ModelsSeriesContext
                ? [WindowStatistic.FullMean, WindowStatistic.FullStd]
                : [WindowStatistic.Mean, WindowStatistic.Std],
        };
    }

    /// <summary>Returns a plan that gives each number its <see cref="SpikeStatistic"/>. The given plan must have a window.</summary>
    public static TablePlan ForSpikes(TablePlan plan) => WithoutTarget(plan) with
    {
        Stages = ListStages([new WindowStage()], [new SpikeInputStage()]),
        WindowStatistics = [WindowStatistic.Spike],
        AreRowsDistinct = true,
    };

    private static TablePlan WithoutTarget(TablePlan plan) =>
        plan with { Roles = plan.Roles with { Target = Table.NoTarget, IsClassification = false } };

    /// <param name="series">The stages that add the window and any context.</param>
    /// <param name="selection">The stages that leave inputs out.</param>
    private static TableStages ListStages(TableStage[] series, TableStage[] selection)
    {
        TableStage[] inputs = [new TypeStage(), new InputStage(), .. selection];
        return new(
            Splitting:
            [
                new SplitColumnStage(),
                new WindowInputStage(),
                .. series,
                new WatchedSeriesStage(),
                new RoleStage(),
                .. inputs,
                new TargetKindStage(),
                new UnlabeledStage(),
                new KeyStage(),
                new TestKeyStage(),
                new SplitStage
                {
                    DefaultShare = HeldOutShare,
                    EffectOfFewGroups = "the threshold is uncertain, and the detector has not learned their normal state",
                },
            ],
            Fitting:
            [
                new ColumnStatisticsStage(),
                new CategoryTallyStage(),
                new EncoderStage { KeepsConstants = true },
                new PreprocessorStage(),
                new ContextEncoderStage(),
                new TestCountStage(),
                new TestDataStage(),
            ],
            Checks: [],
            Schema: inputs);
    }
}
