using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Preprocessing.Decisions;
using Skein.Workloads.Tables.Recovery;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>A <see cref="RowSource"/> without its rows and their keys. Serializable.</summary>
internal sealed record RowSummary(
    JsonObject Preprocessing, RowPlacement[] Splits, bool IsLarge, string[] Lines, Notice[] Notices, ColumnUsage? Columns, int DataRules,
    RowIndex? Index, Dictionary<string, long> DistinctValues, JsonElement Decisions)
{
    public static RowSummary Of(RowSource source) => new(
        source.Preprocessor.ToJson(), source.Splits, source.IsLarge, source.Report.Lines, source.Report.Notices, source.Report.Columns,
        source.Rules.Version, source.Index, source.DistinctValues, JsonSerializer.SerializeToElement(source.Decisions, RunDecisions.Json));

    public TablePreprocessor ReadPreprocessor() => TablePreprocessor.FromJson(Preprocessing);

    public RowSource ToSource(TablePreprocessor preprocessor, SplitKeys keys, Func<RowSink?, CancellationToken, uint> copyTo) =>
        new(preprocessor, Splits, IsLarge, new(Lines, Notices) { Columns = Columns }, keys, copyTo)
        {
            Rules = new(DataRules),
            Decisions = Decisions.Deserialize<TableDecisions>(RunDecisions.Json),
            Index = Index,
            DistinctValues = DistinctValues,
        };
}
