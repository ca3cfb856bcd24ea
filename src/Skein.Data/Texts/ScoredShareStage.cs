using System.Text;
using Skein.Data.Preprocessing;

namespace Skein.Data.Texts;

/// <summary>How much text a job holds out unless the user chooses.</summary>
/// <param name="MaxTokens">The number of tokens that are worth scoring.</param>
/// <param name="Context">The number of tokens to which a text is truncated.</param>
internal sealed record ScoringBudget(int MaxTokens, int Context);

/// <summary>Lowers the default share of held-out rows to the budget, so that all others are trained on.</summary>
/// <remarks>The split precedes the tokenizer, so the tokens are estimated from the texts' lengths.</remarks>
/// <param name="budget">Null keeps the share of any table.</param>
internal sealed class ScoredShareStage(ScoringBudget? budget) : StatisticStage<ScoredShareStage.Tokens>
{
    // Beside the text, BERT reads [CLS] and [SEP].
    private const int BytesPerToken = 4, SpecialTokens = 2;

    public override TablePass Pass => TablePass.Labels;

    protected override IEnumerable<Tokens> CreateStatistics(TableDraft draft)
    {
        bool scoresDefaultShare = draft is { Test: null, Plan: { ValidationSplit: null, IsScoredEarlier: false } };
        return budget is not null && scoresDefaultShare ? [new(draft.Inputs[0].ToSpec(), budget.Context)] : [];
    }

    protected override void Apply(TableDraft draft, Tokens[] statistics)
    {
        if (statistics is not [var tokens]) return;
        double affordable = (double)budget!.MaxTokens / tokens.Count;
        draft.DefaultShare = Math.Min(PreparedTable.DefaultSplit, affordable);
    }

    internal sealed class Tokens(ColumnSpec column, int context) : IRowStatistic
    {
        public IReadOnlyList<ColumnSpec> Columns => [column];

        public long Count { get; private set; }

        public void Add(RowBatch rows)
        {
            foreach (string? text in rows[0].Texts)
            {
                int words = Encoding.UTF8.GetByteCount(text ?? "") / BytesPerToken;
                Count += Math.Min(context, words + SpecialTokens);
            }
        }

        public void Write(BinaryWriter writer) => writer.Write(Count);

        public void Merge(BinaryReader other) => Count += other.ReadInt64();
    }
}
