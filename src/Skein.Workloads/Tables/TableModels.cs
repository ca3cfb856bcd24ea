using System.Text.Json.Nodes;
using Skein.Data.Preprocessing.Encoders;
using Skein.Workloads.Models;

namespace Skein.Workloads.Tables;

/// <summary>
/// The models for tables: <c>mlp</c> and <c>linear</c>. Each maps preprocessed rows, float32 [n, width], to logits [n, classes] or to the
/// standardized target [n, 1].
/// </summary>
internal static class TableModels
{
    /// <summary>The name of the workload, and of the architecture in <c>model.json</c>.</summary>
    public const string WorkloadName = "table";

    internal const string Mlp = "mlp", Linear = "linear";

    private const int Width = 128, Blocks = 1;
    private const int MaxWidth = 4096, MaxBlocks = 64;

    /// <summary>The names of the models; the first is the default.</summary>
    public static IReadOnlyList<string> Names { get; } = [Mlp, Linear];

    /// <summary>Builds a model with parameters drawn from LibTorch's generator.</summary>
    /// <exception cref="ArgumentException">There is no such model.</exception>
    public static nn.Module<Tensor, Tensor> Create(TablePreprocessor preprocessor, string model = Mlp) =>
        Create(Describe(preprocessor, model));

    /// <summary>Builds the model of a <c>model.json</c>, with parameters drawn from LibTorch's generator.</summary>
    /// <exception cref="ArgumentException">There is no such model, or its sizes are invalid.</exception>
    /// <exception cref="InvalidDataException">The preprocessing is damaged.</exception>
    public static nn.Module<Tensor, Tensor> Create(ModelDescription description)
    {
        var preprocessor = TablePreprocessor.FromJson(description.Preprocessing!);
        return description.Architecture.Model switch
        {
            Mlp => new TableMlp(preprocessor, Size("width", 1, MaxWidth), Size("blocks", 0, MaxBlocks)),
            Linear => new LinearModel(preprocessor),
            var other => throw Unknown(other),
        };

        int Size(string name, int min, int limit) =>
            int.TryParse(description.Architecture.Options?[name]?.ToString(), out int size) && size >= min && size <= limit
                ? size
                : throw new ArgumentException($"the architecture's '{name}' must be from {min} to {limit}");
    }

    /// <summary>Returns the content of a table model's <c>model.json</c>.</summary>
    public static ModelDescription Describe(TablePreprocessor preprocessor, string model = Mlp) =>
        Describe(preprocessor, model, ResolvedGroup.CreateEmpty());

    /// <summary>Describes a model with the sizes that its job has resolved.</summary>
    internal static ModelDescription Describe(TablePreprocessor preprocessor, string model, ResolvedGroup resolved)
    {
        return new ModelDescription
        {
            Architecture = new(WorkloadName, model, ChooseSizes(preprocessor, model, resolved)),
            Task = preprocessor.Target.IsClassification ? ModelTasks.Classification : ModelTasks.Regression,
            Preprocessing = preprocessor.ToJson(),
            Labels = preprocessor.Target.Labels,
            Input = new("float32", [preprocessor.Width]),
        };
    }

    /// <summary>
    /// Returns the mean loss: cross-entropy for int64 labels [n], or the squared error for standardized float32 values [n].
    /// </summary>
    public static Tensor Loss(Tensor output, Tensor labels) =>
        labels.is_floating_point() ? nn.functional.mse_loss(output.squeeze(1), labels) : nn.functional.cross_entropy(output, labels);

    /// <summary>
    /// Returns the mean of the <see cref="RowLabels.Losses"/>. Weighted ones are also divided by their number, because dividing each batch
    /// by its own weight would weaken rare heavy rows.
    /// </summary>
    internal static Func<Tensor, Tensor, Tensor> LossFor(Target target) => (output, labels) =>
    {
        (labels, Tensor? weights) = RowLabels.Split(labels, target);
        return weights is not null ? (RowLabels.Losses(output, labels, target) * weights).mean()
            : target.IsSkewed ? RowLabels.Losses(output, labels, target).mean()
            : Loss(output, RowLabels.Clamp(labels, target));
    };

    /// <summary>Estimates the memory of fitting and scoring one of the models, without the table's rows.</summary>
    internal static MemoryNeed EstimateMemory(TablePreprocessor preprocessor, int rows, MemoryUse use)
    {
        int readRows = Math.Max(BatchScorer.NetworkBatch, LabeledRows.ChunkRows(preprocessor.Width));
        int scoredRows = Math.Min(readRows, use.TableScoringLimit);
        return new NetworkMemory(SizeOf(preprocessor, use.Model), rows, scoredRows).Estimate(use);
    }

    /// <summary>Resolves the options of a model's architecture; returns null if it has none.</summary>
    internal static JsonObject? ChooseSizes(TablePreprocessor preprocessor, string model, ResolvedGroup resolved)
    {
        if (model != Mlp) return null;
        (int width, int blocks) = ChooseMlpSizes(resolved, CountBlocks(preprocessor));
        return new() { ["width"] = width, ["blocks"] = blocks };
    }

    /// <summary>Resolves the sizes before a federation has pooled its preprocessing, and returns the function that describes it.</summary>
    internal static Func<TablePreprocessor, ModelDescription> PlanDescription(string model, ResolvedGroup resolved)
    {
        if (model != Mlp) return preprocessor => Describe(preprocessor, model);
        (int width, int blocks) = ChooseMlpSizes(resolved, Blocks);
        return preprocessor => Describe(preprocessor, model) with
        {
            Architecture = new(WorkloadName, model, new() { ["width"] = width, ["blocks"] = HasOnlyTokens(preprocessor) ? 0 : blocks }),
        };
    }

    internal static NetworkSize SizeOf(TablePreprocessor preprocessor, string model) =>
        model == Linear ? LinearModel.SizeOf(preprocessor) : TableMlp.SizeOf(preprocessor, Width, CountBlocks(preprocessor));

    internal static ArgumentException Unknown(string model) =>
        new($"unknown table model '{model}'; choose one of: {string.Join(", ", Names)}");

    /// <summary>Gives a network the weights of one whose preprocessing it extends. A new id starts as a copy of the unknown one.</summary>
    internal static void StartFrom(nn.Module network, TablePreprocessor preprocessor, nn.Module initial, TablePreprocessor kept)
    {
        List<long> categories = [];
        long first = 0;
        foreach ((CategoryEncoder old, CategoryEncoder now) in Pairs<CategoryEncoder>())
        {
            categories.AddRange(Rows(first, old.Values.Count + 1, now.Values.Count + 1, unknown: 0));
            first += old.Values.Count + 1;
        }

        Dictionary<string, long[]> rows = [];
        rows["categories.weight"] = rows["layers.0.categories.weight"] = rows["products.categories"] = [.. categories];
        foreach ((int index, (TokenEncoder old, TokenEncoder now)) in Pairs<TokenEncoder>().Index())
        {
            (int before, int after) = (old.Vocabulary.Count + TokenEncoder.FirstId, now.Vocabulary.Count + TokenEncoder.FirstId);
            IEnumerable<int> positions = Enumerable.Range(0, old is SequenceEncoder ? old.Length : 1);
            rows[$"tokens.{index}.weight"] = [.. positions.SelectMany(at => Rows((long)at * before, before, after, unknown: 1))];
            rows[$"layers.0.tokens.{index}.embedding.weight"] = [.. Rows(0, before, after, unknown: 1)];
            if (old is not NgramEncoder text) continue;
            long[] ngrams = [.. Rows(0, text.Ngrams.Count + 1, ((NgramEncoder)now).Ngrams.Count + 1, unknown: 0)];
            if (network is LinearModel { ReadsNgrams: true }) rows[$"tokens.{index}.weight"] = ngrams;
            if (text is EmbeddedTextEncoder) rows[$"layers.0.tokens.{index}.embedding.weight"] = ngrams;
        }

        InitialModel.Copy(initial, network, rows);

        IEnumerable<(T, T)> Pairs<T>() => kept.Columns.OfType<T>().Zip(preprocessor.Columns.OfType<T>());

        static IEnumerable<long> Rows(long start, int before, int after, int unknown) =>
            Enumerable.Range(0, after).Select(id => start + (id < before ? id : unknown));
    }

    /// <summary>Returns whether all inputs are text or sequences, whose convolutions overfit under further hidden layers.</summary>
    internal static bool HasOnlyTokens(TablePreprocessor preprocessor) => preprocessor.Columns.All(static column => column is TokenEncoder);

    /// <summary>
    /// Returns whether the rows are a few long episodes. A flexible model recognizes each by its slowly drifting values, and a random
    /// validation split cannot notice, because it has rows of the same episodes.
    /// </summary>
    internal static bool HasEpisodes(TablePreprocessor preprocessor) =>
        preprocessor.Columns.Any(static column => column is DateTimeEncoder { HasEpisodes: true });

    /// <summary>Starts the output bias at the class frequencies, so that the first steps need not learn how rare a class is.</summary>
    internal static void SetPriors(Tensor bias, Target target)
    {
        if (target.Shares.Count == 0) return;
        double[] logits = [.. target.Shares.Select(static share => Math.Log(Math.Max(share, 1e-6)))];
        double mean = logits.Average();
        using var noGradient = no_grad();
        using Tensor priors = tensor(Array.ConvertAll(logits, logit => (float)(logit - mean)));
        bias.copy_(priors);
    }

    private static (int Width, int Blocks) ChooseMlpSizes(ResolvedGroup resolved, int usualBlocks)
    {
        int width = resolved.Choose("width", Width);
        int blocks = resolved.Choose("blocks", usualBlocks);
        if (width is < 1 or > MaxWidth) throw new ArgumentException($"'resolved' has width={width}: it must be from 1 to {MaxWidth}");
        if (blocks > MaxBlocks) throw new ArgumentException($"'resolved' has blocks={blocks}: it must be at most {MaxBlocks}");
        return (width, blocks);
    }

    private static int CountBlocks(TablePreprocessor preprocessor) => HasOnlyTokens(preprocessor) ? 0 : Blocks;
}
