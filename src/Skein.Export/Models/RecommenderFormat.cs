using System.Diagnostics.CodeAnalysis;
using System.Text.Json;
using Skein.Core.Numerics;
using Skein.Data.Prediction;
using Skein.Export.Verification;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;
using Skein.Workloads.Recommending;
using Skein.Workloads.Tasks;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export.Models;

/// <summary>A recommender as a graph from one user's history to the best items. It folds the user in, as the model does.</summary>
internal sealed class RecommenderFormat(ModelDescription description) : TaskFormat
{
    private const string Items = "items", Weights = "weights", Top = "top", Recommendations = "recommendations", Scores = "scores";
    private const int SyntheticHistories = 24;

    // The graph ranks one user at a time, which is ten times as slow as the model's batches.
    private const int VerifiedUsers = 250;

    public override ModelProto Build(TrainedModel model, Dictionary<string, string> metadata)
    {
        AlsConstants constants = RecommenderOptions.Of(description).Constants;
        long bytes = RecommenderModel.CountExportBytes(((RecommenderModel)model.Module).Catalog, constants.Factors);
        OnnxFormat.RequireFits(bytes, "use the model folder, or train with fewer --factors, shorter names or fewer items");

        FoldInRanker ranker = RecommenderModel.RankerOf(description, model.Module);
        (int count, int width) = (ranker.Catalog.Count, constants.Factors);
        var graph = new GraphBuilder(Items, Weights, Top, Recommendations, Scores) { Scope = "history" };
        Value names = graph.Input(Items, DataType.String, "history"), weights = graph.Input(Weights, DataType.Float, "history");
        Value top = graph.Input(Top, DataType.Int64, 1L);

        // An unknown item is the one after the catalog, whose vector is zero.
        Value items = names.With(
            "LabelEncoder", ("keys_strings", ranker.Positions.Keys.ToArray()),
            ("values_int64s", ranker.Positions.Values.Select(static at => (long)at).ToArray()), ("default_int64", count));
        items = items with { Type = DataType.Int64 };
        var values = new float[(count + 1) * width];
        for (int item = 0; item < count; item++) ranker.Factors[item].CopyTo(values.AsSpan(item * width));
        Value factors = graph.Constant(OnnxFormat.ToProto<float>(DataType.Float, values, count + 1, width), "/factors");

        // The repeats of an item add their weights, and then share its terms equally.
        weights = weights.Op("IsNaN").Where(weights.Like(constants.TypicalWeight), weights).Op("Relu");
        Value seen = SumByItem(weights.Like(1).Expand(weights.Sizes()));
        Value total = SumByItem(weights).Gather(items, 0).Cast(DataType.Double).Unsqueeze(1);
        Value repeats = seen.Gather(items, 0).Cast(DataType.Double).Unsqueeze(1);
        Value confidence = ((total / constants.TypicalWeight) + 1).Op("Log") * (constants.Confidence / Math.Log(2));
        Value vectors = factors.Gather(items, 0).Cast(DataType.Double);                                       // [history, width]
        Value terms = graph.Concat(1, vectors * confidence, confidence + total.Op("Sign")) / repeats;         // [history, width + 1]

        graph.Scope = "solving";
        double[] gram =
        [
            .. from row in Enumerable.Range(0, width)
               from column in Enumerable.Range(0, width + 1)
               select column < width ? ranker.Factors.GramAt(row, column) : 0.0,
        ];
        Value constantPart = graph.Constant(OnnxFormat.ToProto<double>(DataType.Double, gram, width, width + 1), "/gram");
        // ONNX Runtime 1.24 would fuse Transpose and MatMul into an operator that it lacks for float64, and refuse the file.
        Value system = graph.Op("Gemm", [vectors, terms, constantPart], ("transA", true));
        Value user = Solve(system, width).Cast(DataType.Float);

        graph.Scope = "ranking";
        Value popularity = graph.Constant(OnnxFormat.ToProto<float>(DataType.Float, ranker.Popularity, count), "/popularity");
        Value isKnown = user.Op("Abs").Reduce("ReduceMax", []) > 0;
        Value scores = isKnown.Where(factors.Op("MatMul", user).Reshape(-1).Slice(0, 0, count), popularity);
        Value isSeen = seen.Slice(0, 0, count) > 0;
        Value left = (!isSeen).Cast(DataType.Int64).Reduce("ReduceSum", [0], keep: true);
        Value[] best = graph.Op("TopK", 2, [isSeen.Where(scores.Like(double.NegativeInfinity), scores), top.Op("Min", left)]);
        graph.Output(Recommendations, graph.Strings(ranker.Catalog, "/catalog").Gather(best[1], 0), "found");
        graph.Output(Scores, best[0], "found");
        IEnumerable<string> exact =
            from item in ranker.Positions
            where ranker.Positions.GetValueOrDefault(CategorySpellings.TrimZeros(CellText.Unpad(item.Key)), -1) != item.Value
            select item.Key;
        metadata[EdgeRecommender.TrimsZerosKey] = "true";
        metadata[EdgeRecommender.ExactItemsKey] = JsonSerializer.Serialize(exact);
        return graph.Build(metadata);

        Value SumByItem(Value amounts) =>
            graph.Op("ScatterElements", [amounts.Like(0).Expand(graph.Ints(count + 1)), items, amounts], ("reduction", "add"));
    }

    public override ExportCheck Verify(TrainedModel model, OnnxModel export, ModelExportOptions options)
    {
        FoldInRanker original = RecommenderModel.RankerOf(description, model.Module);
        var exported = new CheckedRanker(new ExportedRanker(original.Catalog, export), original);
        Cell[][] histories = Synthesize(original.Catalog.Count);
        foreach (Cell[] history in histories) exported.Rank(history, RankingScore.Top);
        (TaskScore? before, TaskScore? after, string[] notices) = (null, null, []);
        try
        {
            InteractionLog log = OpenData(model, original, options);
            var split = new RankingScore(log.Summary, log.Shard, isTest: log.Test is not null)
            {
                Popular = original,
                SampledUsers = VerifiedUsers,
            };
            var running = new PredictionOptions { CancellationToken = options.CancellationToken };
            (before, after) = (split.Of(original, running), split.Of(exported, running));
            bool isNewer = options.CalibrationData is not null && log.HoldsOutOnlyNewer;
            if (log.Test is null && !isNewer && RecommenderInput.Of(description).LearnedUntil is not null)
            {
                notices = ["the model has learned all of its training data, so these metrics only compare it with its export"];
            }
            else if (split.Choose(running.Group, VerifiedUsers) is var (users, candidates) && users.Length < candidates)
            {
                notices = [$"these metrics are of {users.Length:N0} of {candidates:N0} users: skein evaluate scores more of them"];
            }
        }
        catch (Exception error) when (options.CalibrationData is null && ExportData.IsUnreadable(error))
        {
            notices = [ExportData.NoticeOfMissingData(error)];
        }

        IReadOnlyDictionary<string, double> none = new Dictionary<string, double>();
        return new(
            exported.MaxDifference, before?.Rows ?? 0, new(before?.Metrics ?? none, after?.Metrics ?? none), TimedRows: 1,
            () => original.Rank(histories[^1], RankingScore.Top), () => exported.Export.Rank(histories[^1], RankingScore.Top))
        { Notices = notices };
    }

    public override Predictor CreatePredictor(OnnxModel export)
    {
        string[] catalog = RecommenderInput.HasCatalogFile(description) ? ListItems(export) : RecommenderInput.Of(description).Items;
        return new RecommendPredictor(description, new ExportedRanker(catalog, export), export);
    }

    // Only the graph has a large catalog. It recommends all of it for an empty history.
    private static string[] ListItems(OnnxModel export)
    {
        Recommendation[] all = new EdgeRecommender(export).Run([], top: int.MaxValue);
        return [.. all.Select(static one => one.Item).Distinct().Order(StringComparer.Ordinal)];
    }

    // ONNX has no solver. Gauss-Jordan elimination needs no pivoting here, because the matrix is positive definite.
    private static Value Solve(Value system, int width)
    {
        for (int pivot = 0; pivot < width; pivot++)
        {
            // Each step consumes the first column, and leaves the others.
            double[] unit = [.. Enumerable.Range(0, width).Select(row => row == pivot ? 1.0 : 0)];
            Value column = system.Slice(1, 0, 1), rest = system.Slice(1, 1, width + 1);
            Value row = rest.Slice(0, pivot, pivot + 1) / column.Slice(0, pivot, pivot + 1);
            Value multipliers = system.Graph.Constant(OnnxFormat.ToProto<double>(DataType.Double, unit, width, 1)) - column;
            system = system.Graph.Op("Gemm", [multipliers, row, rest]);
        }

        return system;
    }

    private InteractionLog OpenData(TrainedModel model, Ranker ranker, ModelExportOptions options)
    {
        if (options.CalibrationData is not { } data)
        {
            TaskOptions run = ExportData.RunOf(model, options);
            return run.Data.Length > 0 ? RecommendTask.Open(run).Log : throw new FileNotFoundException("the model is outside its run");
        }

        using var predictor = new RecommendPredictor(description, ranker, null);
        return predictor.OpenSplit(data, new() { Table = new() { Encoding = options.Encoding } });
    }

    private Cell[][] Synthesize(int items)
    {
        var random = new SplitMix64(0, 0);
        double typical = RecommenderOptions.Of(description).Constants.TypicalWeight;
        return
        [
            .. Enumerable.Range(0, SyntheticHistories).Select(length => Enumerable.Range(0, length)
                .Select(_ => new Cell((float)(typical * random.Next(4)), random.Next(items)))
                .DistinctBy(static cell => cell.Index).ToArray()),
        ];
    }

    [SuppressMessage("Design", "CA1001", Justification = "The recommender holds only the model, which the caller owns.")]
    private sealed class ExportedRanker(IReadOnlyList<string> catalog, OnnxModel export) : Ranker(catalog)
    {
        private readonly EdgeRecommender recommender = new(export);

        public override RankedItem[] Rank(ReadOnlySpan<Cell> history, int top)
        {
            (string Item, float Weight)[] named = Array.ConvertAll(history.ToArray(), cell => (Catalog[cell.Index], cell.Weight));
            IReadOnlyList<Recommendation> best = recommender.Run(named, top);
            int[] located = Locate(best.Select(static one => one.Item));
            return located.Contains(-1)
                ? throw new InvalidDataException($"{export.Name} recommends an item that its metadata lacks: export it again")
                : [.. located.Zip(best, static (index, one) => new RankedItem(index, one.Score))];
        }
    }

    /// <summary>Ranks with the export, and compares each result with the model's. Items whose scores are nearly equal may swap.</summary>
    private sealed class CheckedRanker(Ranker export, Ranker original) : Ranker(original.Catalog)
    {
        public Ranker Export => export;

        public double MaxDifference { get; private set; }

        public override RankedItem[] Rank(ReadOnlySpan<Cell> history, int top) => RankAll([history.ToArray()], top)[0];

        public override RankedItem[][] RankAll(Cell[][] histories, int top) =>
            [.. histories.Zip(original.RankAll(histories, top), (history, expected) => Check(history, top, expected))];

        private RankedItem[] Check(Cell[] history, int top, RankedItem[] expected)
        {
            RankedItem[] found = export.Rank(history, top);
            Compare(expected.Select(static item => item.Score));
            if (found.Select(static item => item.Index).SequenceEqual(expected.Select(static item => item.Index))) return found;
            var all = original.Rank(history, Catalog.Count).ToDictionary(static item => item.Index, static item => item.Score);
            Compare(found.Select(item => all.GetValueOrDefault(item.Index, float.NaN)));
            return found;

            void Compare(IEnumerable<float> scores) => MaxDifference =
                Math.Max(MaxDifference, Difference.Between<float>([.. scores], [.. found.Select(static item => item.Score)]));
        }
    }
}
