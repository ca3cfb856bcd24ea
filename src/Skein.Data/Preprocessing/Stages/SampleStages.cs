using Skein.Data.Csv;

namespace Skein.Data.Preprocessing;

/// <summary>Sets a <see cref="KeySample"/> of the training rows, with all <see cref="TableDraft.Inputs"/>.</summary>
internal sealed class TrainingSampleStage : StatisticStage<KeySample>
{
    private const int MostCells = 1_000_000, FewestRows = 200, MostRows = 5000;

    public override TablePass Pass => TablePass.Training;

    /// <summary>Returns the number of training rows for each sampled one.</summary>
    public static long ChooseInterval(TableDraft draft) =>
        1 + (draft.Split.Sides.TrainingRows / Math.Clamp(MostCells / draft.Inputs.Count, FewestRows, MostRows));

    public static KeySample CreateSample(TableDraft draft, SamplingRates? rates = null) =>
        new([.. draft.Inputs.Select(static one => one.ToSpec())], ChooseInterval(draft), draft.Split.FirstTrainingRow) { Rates = rates };

    protected override IEnumerable<KeySample> CreateStatistics(TableDraft draft) => [CreateSample(draft)];

    protected override void Apply(TableDraft draft, KeySample[] statistics) => draft.Set(statistics[0]);
}

/// <summary>Marks the dates along which the class changes rarely: at most a tenth as often as in shuffled rows.</summary>
internal sealed class EpisodeStage : DecisionStage
{
    private const double ChangeRatio = 0.1;

    protected override void Apply(TableDraft draft)
    {
        if (!draft.Target.IsClassification) return;
        KeySample sample = draft.Get<KeySample>();
        ColumnEncoder?[] encoders = draft.Get<FittedColumns>().Encoders;
        List<string> dates = [];
        for (int column = 0; column < encoders.Length; column++)
        {
            if (encoders[column] is not DateTimeEncoder { FlagsMissing: false } time) continue;
            var changes = NeighborErrors.Measure(sample.CopyKeys(column), sample.CopyTargets(), isOrdered: true, hasClasses: true);
            if (changes is null || changes.Found >= ChangeRatio * changes.ByChance) continue;
            encoders[column] = time.WithEpisodes();
            dates.Add(time.Name);
        }

        if (dates is []) return;
        draft.Notices.Add(NoticeCode.ModelChoice,
            $"'{draft.Target.Name}' changes rarely along {NameLookup.List(dates)}, so the default model is regularized more strongly");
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
