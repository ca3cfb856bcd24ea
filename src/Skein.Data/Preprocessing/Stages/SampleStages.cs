using Skein.Data.Preprocessing.Checks;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>A sample of the training rows that has enough of each rare outcome.</summary>
internal sealed record StratifiedSample(KeySample Rows)
{
    public const int RareRows = 250;
}

/// <summary>Sets a uniform <see cref="KeySample"/> of the training rows and a <see cref="StratifiedSample"/>, with all inputs.</summary>
internal sealed class TrainingSampleStage : StatisticStage<KeySample>
{
    private const int MaxCells = 1_000_000, FewestRows = 200, MaxRows = 5000;

    public override TablePass Pass => TablePass.Training;

    protected override IEnumerable<KeySample> CreateStatistics(TableDraft draft)
    {
        int wanted = Math.Clamp(MaxCells / draft.Inputs.Count, FewestRows, MaxRows);
        long interval = 1 + (draft.Split.Sides.TrainingRows / wanted);
        ColumnSpec[] columns = [.. draft.Inputs.Select(static input => input.ToSpec())];
        yield return new(columns, interval, draft.Split.FirstTrainingRow);

        var rates = new SamplingRates(draft, interval, StratifiedSample.RareRows);
        if (!rates.AreEqual) yield return new(columns, interval, draft.Split.FirstTrainingRow) { Rates = rates };
    }

    protected override void Apply(TableDraft draft, KeySample[] statistics)
    {
        draft.Set(statistics[0]);
        draft.Set(new StratifiedSample(statistics[^1]));
    }
}

/// <summary>Marks the dates along which the class changes rarely: at most a tenth as often as in shuffled rows.</summary>
/// <remarks>Only episodes that are long within the sample count, since thousands of them are enough for a flexible model.</remarks>
internal sealed class EpisodeStage : DecisionStage
{
    private const double ChangeRatio = 0.1;

    protected override void Apply(TableDraft draft)
    {
        if (!draft.Target.IsClassification) return;
        KeySample sample = draft.Plan.Rules.SamplesKeysAndRareOutcomes ? draft.Get<StratifiedSample>().Rows : draft.Get<KeySample>();
        ColumnEncoder?[] encoders = draft.Get<FittedColumns>().Encoders;
        for (int column = 0; column < encoders.Length; column++)
        {
            if (encoders[column] is not DateTimeEncoder { FlagsMissing: false } time) continue;
            var changes = NeighborErrors.Measure(sample.CopyKeys(column), sample.CopyTargets(), isOrdered: true, hasClasses: true);
            if (changes is null || changes.Found >= ChangeRatio * changes.ByChance) continue;
            encoders[column] = time.WithEpisodes();
        }
    }
}

/// <summary>Records the quantiles of each column, from which explanations draw their <see cref="ReferenceRows"/>.</summary>
internal sealed class QuantileStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        KeySample sample = draft.Get<KeySample>();
        FittedColumns fitted = draft.Get<FittedColumns>();
        Dictionary<string, double?[]> quantiles = [];
        for (int column = 0; column < fitted.Encoders.Length; column++)
        {
            if (fitted.Encoders[column] is not { } encoder) continue;
            quantiles[encoder.Name] = ReferenceRows.QuantilesOf(encoder, sample.CopyKeys(column));
        }

        draft.Set(fitted with { Quantiles = quantiles });
    }
}
