using Skein.Data;
using Skein.Preprocessing.Inputs;

namespace Skein.Workloads.Recommending;

/// <summary>Writes the best items for each user of a table of histories, or measures them. A rank holds its users' rows.</summary>
/// <param name="description">The model's description.</param>
/// <param name="ranker">The model or its export.</param>
/// <param name="model">Disposed with this predictor.</param>
internal sealed class RecommendPredictor(ModelDescription description, Ranker ranker, IDisposable? model)
    : TaskPredictor(ModelTasks.Recommend, model, "--top", "--history")
{
    public const string RankColumn = "rank", ScoreColumn = "score";

    private const int RowsPerChunk = 2048;

    // Long lists get larger chunks, so that their users still share a pass over the items.
    private const int UsualUsersPerChunk = 64, MaxRowsPerChunk = 1 << 16;

    private readonly RecommenderInput input = RecommenderInput.Of(description);
    private readonly float typicalWeight = (float)RecommenderOptions.Of(description).Constants.TypicalWeight;

    internal override bool DividesRows => true;

    internal override bool SkipsBadRows => true;

    internal override IEnumerable<(string Name, TypedCells Cells)> TypedColumns =>
        [(input.Columns.Item, new(ranker.Catalog, holdsNumbers: false))];

    /// <summary>Reads the interactions to find, and the histories: another table, or the rest of the same one.</summary>
    public InteractionLog OpenSplit(string data, PredictionOptions options)
    {
        if (options.History is { } history)
        {
            InteractionTable hidden = Open(data, options with { Notice = null, NoticeRaised = null }, time: null);
            return Noted(new(Open(history, options, time: null), hidden, null, []), options);
        }

        InteractionTable table = Open(data, options, input.Columns.Time);
        return Noted(new(table, null, input.HoldOut, [], input.LearnedUntilIn(table)), options);
    }

    protected override PredictionTable Tabulate(string data, PredictionOptions options)
    {
        int top = options.Top ?? RankingScore.Top;
        if (top < 1) throw new ArgumentException($"--top is {top}: it must be at least 1");
        if (options.History is not null) throw new ArgumentException("predictions take the histories as their data: remove --history");
        InteractionLog log = Noted(new(Open(data, options, time: null, allowsNoItem: true), null, null, []), options);
        ColumnSpec user = KeyTypes.AddTypes(log.Data.Table, [new(input.Columns.User, ColumnKind.Text)], options)[0];
        ColumnSpec item = KeyTypes.AddType(log.Data.Table, new(input.Columns.Item, ColumnKind.Text), ranker.Catalog, options);
        ColumnSpec[] specs = [user, new(RankColumn, ColumnKind.WholeNumber), item, new(ScoreColumn, ColumnKind.Number)];
        return Recommend(log, specs, top, options);
    }

    private protected override bool ChoosesHeldOutRows(PredictionOptions options) => options.History is null;

    protected override TaskScore Measure(string data, PredictionOptions options)
    {
        if (options.Top is not null) throw new ArgumentException($"the metrics judge the first {RankingScore.Top} items: remove --top");
        InteractionLog log = OpenSplit(data, options);
        if (log.Test is null)
        {
            string order = log.Data.Columns.Time is null ? "a random" : "the latest";
            string share = log.IsShareReduced ? "part" : $"{100 * input.HoldOut.Share:0.#}%";
            options.Notify(NoticeCode.HeldOutRows,
                $"{order} {share} of {data} is hidden and the rest is the history; to find all of it, pass --history");
        }

        Notice[] warnings = log.Test is null && !log.HoldsOutOnlyNewer && (input.HasTestData || input.LearnedUntil is not null)
            ? [new(NoticeCode.AlreadyTrained,
                "the model has learned all of its training data, so the metrics are too good if any of it is hidden now: use newer data")]
            : [];
        return new RankingScore(log.Summary, log.Shard, isTest: log.Test is not null) { Warnings = warnings }.Of(ranker, options);
    }

    private static InteractionLog Noted(InteractionLog log, PredictionOptions options)
    {
        foreach (Notice notice in log.Notices(isTrained: false)) options.Notify(notice);
        return log;
    }

    private InteractionTable Open(string data, PredictionOptions options, string? time, bool allowsNoItem = false)
    {
        Table table = options.OpenShare(data, input.Follow(options.Table));
        InteractionColumns columns = input.Columns with
        {
            Weight = Optional(input.Columns.Weight, $"so every row has the typical weight, {typicalWeight:G5}"),
            Time = Optional(time, "so random interactions are hidden"),
        };
        return new(table, columns) { DefaultWeight = input.Columns.Weight is null ? 1 : typicalWeight, AllowsNoItem = allowsNoItem };

        string? Optional(string? column, string consequence)
        {
            if (column is null || table.FindColumn(column) is not null) return column;
            options.Notify(NoticeCode.MissingValues, $"{data} has no column '{column}', {consequence}");
            return null;
        }
    }

    private PredictionTable Recommend(InteractionLog log, ColumnSpec[] specs, int top, PredictionOptions options)
    {
        ((string Name, int Row)[] own, SparseRows histories) = log.Shard.InTableOrder(options.Group);
        int[] located = ranker.Locate(log.Items);
        int unknown = log.Items.Where((item, at) => item.Length > 0 && located[at] < 0).Count();
        (long strangers, long exhausted) = (0, 0);
        return new(log.Data.Table.Files, specs, Batches()) { Conclude = options.Group.Size > 1 ? Conclude : null };

        IEnumerable<IReadOnlyList<Column>> Batches()
        {
            int size = Math.Max(RowsPerChunk / top, Math.Clamp(MaxRowsPerChunk / top, 1, UsualUsersPerChunk));
            IEnumerable<Func<(int, Column[])>> chunks = own.Chunk(size)
                .Select(users => (Func<(int, Column[])>)(() => (users.Length, Rank(users))));
            foreach (Column[] batch in InOrder(chunks, options)) yield return batch;
            if (options.Group.Size == 1) Conclude();
        }

        void Conclude()
        {
            Note(NoticeCode.UnseenValues, unknown, "item is", "items are", "unknown to the model, and left out of the histories");
            Note(NoticeCode.ShortHistory, options.Group.Total(strangers),
                "user has", "users have", "no known item, and will get the popular ones");
            Note(NoticeCode.FewResults, options.Group.Total(exhausted),
                "user gets", "users get", $"fewer than {top} rows, because no other items are left");
        }

        void Note(NoticeCode code, long count, string one, string several, string text)
        {
            if (count > 0) options.Notify(code, $"{Plural.Count(count, one, several)} {text}");
        }

        Column[] Rank((string Name, int Row)[] users)
        {
            List<(string User, int Rank, RankedItem Item)> rows = [];
            Cell[][] known = Array.ConvertAll(users, user => Ranker.Translate(histories[user.Row], located));
            RankedItem[][] lists = ranker.RankAll(known, top);
            foreach ((int at, RankedItem[] best) in lists.Index())
            {
                string name = users[at].Name;
                if (Ranker.SaysNothing(known[at])) Interlocked.Increment(ref strangers);
                if (best.Length < top) Interlocked.Increment(ref exhausted);
                rows.AddRange(best.Select((item, place) => (name, place + 1, item)));
            }

            return
            [
                Column.FromTexts(specs[0].Name, [.. rows.Select(static row => row.User)]),
                Column.FromIntegers(specs[1].Name, [.. rows.Select(static row => (long?)row.Rank)]),
                Column.FromTexts(specs[2].Name, [.. rows.Select(row => ranker.Catalog[row.Item.Index])]),
                Column.FromNumbers(specs[3].Name, [.. rows.Select(static row => Widen(row.Item.Score))]),
            ];
        }
    }
}
