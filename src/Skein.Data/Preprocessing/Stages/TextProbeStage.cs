using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Probing;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>
/// Decides how a model reads text beside other columns, from a <see cref="TextProbe"/> of the training rows. The type of a text's encoder
/// records the choice, so a retraining keeps it.
/// </summary>
/// <remarks>
/// The probe uses at most 4,000 rows, or fewer of a wide table, and 1,000 characters from the start and the end of each text.
/// </remarks>
internal sealed class TextProbeStage : StatisticStage<RowSample>
{
    /// <summary>The most classes for which a linear model can be the default.</summary>
    public const int MaxClasses = 1000;

    private const int MaxCells = 1_000_000, FewestRows = 200, MaxRows = 4000;

    // Columns that add nothing to the text learn slowly, so that they cannot fit its errors.
    private const float ScaleOfUseful = 5, ScaleOfUseless = 1.5f;

    public override TablePass Pass => TablePass.Training;

    /// <summary>Returns whether the plan asks for it, and the table allows it. A sequence needs a network's convolution.</summary>
    public static bool Applies(TableDraft draft) =>
        draft.Plan.Ngrams is NgramUse.Probed or NgramUse.Leading or NgramUse.Multiplied or NgramUse.Embedded
        && draft.Target.Width <= MaxClasses
        && draft.Inputs.All(static input => input.Type != ColumnType.Sequence);

    protected override IEnumerable<RowSample> CreateStatistics(TableDraft draft)
    {
        int texts = draft.Inputs.Count(static input => input.Type == ColumnType.Text);
        if (draft.Plan.Initial is not null || texts == 0 || texts == draft.Inputs.Count || !Applies(draft)) yield break;
        long wanted = Math.Clamp(MaxCells / draft.Inputs.Sum(CountCells), FewestRows, MaxRows);
        long interval = 1 + (draft.Split.Sides.TrainingRows / wanted);
        yield return new([.. draft.Inputs], interval, draft.Split.FirstTrainingRow, RowWeights.SpecIn(draft.Table, draft.Roles.Weight));
    }

    protected override void Apply(TableDraft draft, RowSample[] statistics)
    {
        if (draft.Plan.Initial is not null || !Applies(draft)) return;
        ColumnEncoder?[] encoders = draft.Get<FittedColumns>().Encoders;
        if (!encoders.OfType<NgramEncoder>().Any()) return;

        bool hasOthers = encoders.Any(static encoder => encoder is not (null or NgramEncoder));
        NgramUse use = draft.Plan.Ngrams;
        bool needsProbe = hasOthers && use != NgramUse.Embedded;
        TextProbe? probe = needsProbe ? TextProbe.Measure(statistics[0], encoders, draft.Target) : null;
        // A job may repeat its choice on new data with many more categories.
        if (use == NgramUse.Multiplied && !AffordsProducts(encoders, draft.Target.Width)) use = NgramUse.Leading;
        if (use == NgramUse.Probed)
        {
            bool affordsProducts = AffordsProducts(encoders, draft.Target.Width);
            use = probe?.Choose(draft.Target.IsClassification, draft.Split.Sides.TrainingRows, affordsProducts) ?? NgramUse.Leading;
        }

        float otherScale = probe is { AreOthersUseful: true } ? ScaleOfUseful : ScaleOfUseless;
        for (int column = 0; column < encoders.Length; column++)
        {
            if (encoders[column] is not NgramEncoder text) continue;
            encoders[column] = use switch
            {
                NgramUse.Never => text.WithoutNgrams(),
                NgramUse.Embedded => new EmbeddedTextEncoder(text),
                _ when hasOthers => new LeadingTextEncoder(text, otherScale) { HasProducts = use == NgramUse.Multiplied },
                _ => text,
            };
            bool isCutOff = use == NgramUse.Never && text.Length == TextEncoder.LongestText;
            if (isCutOff) draft.Notices.Add(TokenEncoder.NoteCutOff(text.Name, text.Length));
        }
    }

    // Every numeric feature and every value of a category gets a matrix [outputs, outputs].
    private static bool AffordsProducts(ColumnEncoder?[] encoders, int outputs)
    {
        const int MaxOutputs = 64, MaxWeights = 1 << 22;
        long matrices = encoders.Sum(static encoder => encoder switch
        {
            null or NgramEncoder => 0L,
            CategoryEncoder category => category.Values.Count + 1,
            _ => encoder.Width,
        });
        return outputs <= MaxOutputs && matrices * outputs * outputs <= MaxWeights;
    }

    private static long CountCells(ColumnProfile input)
    {
        const int OfText = 100;
        return input.Type switch { ColumnType.Text => OfText, ColumnType.Vector => Math.Max(1, input.MaxLength), _ => 1 };
    }
}
