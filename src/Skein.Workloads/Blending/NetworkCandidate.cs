using System.Text.Json.Nodes;
using Skein.Collectives;
using Skein.Data.Migrations;
using Skein.Data.Preprocessing.Encoders;
using Skein.Training;
using Skein.Training.Optimizers;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Blending;

/// <summary>
/// One of the <see cref="TableModels"/>. It has a loop of its own, because a <see cref="Trainer"/> would report its steps as the job's, and
/// because a time limit must shorten the learning-rate schedule instead of cutting it off.
/// </summary>
/// <param name="isLinear">Whether it is the linear model, which joins for its <see cref="TfIdf"/>.</param>
/// <param name="sizes">The value of <see cref="Sizes"/>.</param>
internal sealed class NetworkCandidate(bool isLinear, JsonObject? sizes = null)
    : Candidate(isLinear ? "tf-idf" : "mlp", cost: isLinear ? 2 : 4)
{
    // The mean of the folds' networks makes up for a shorter schedule.
    private const double FoldEpochs = 0.6, MinImprovement = 1e-4;
    private const int EvaluationRows = 2048;

    // Several ranks need a collective to agree on the time.
    private const int StepsPerSharedClock = 16;

    public override JsonObject? Sizes => sizes?.DeepClone().AsObject();

    private string Model => isLinear ? TableModels.Linear : TableModels.Mlp;

    private Hyperparameters? Settings { get; init; }

    private int Patience { get; init; }

    public override bool Joins(TablePreprocessor preprocessor) => !isLinear || preprocessor.HasNgrams;

    // Only a linear model has a weight for every class and n-gram.
    public override string? WhyNot(TablePreprocessor preprocessor) => isLinear ? CheckWeights(CountWeightBytes(preprocessor)) : null;

    public override JsonObject? ChooseSizes(ResolvedGroup resolved, TablePreprocessor preprocessor) =>
        TableModels.ChooseSizes(preprocessor, Model, resolved);

    public override Candidate WithSizes(JsonObject? sizes) => new NetworkCandidate(isLinear, sizes);

    public override Candidate Resolve(ResolvedGroup resolved, TablePreprocessor preprocessor, FitSize size)
    {
        Hyperparameters usual = ChooseDefaults(preprocessor, size);
        Hyperparameters settings = usual with
        {
            Epochs = resolved.Choose($"{Name}-epochs", usual.Epochs),
            BatchSize = resolved.Choose($"{Name}-batch-size", usual.BatchSize),
            Optimizer = resolved.Choose($"{Name}-optimizer", usual.Optimizer),
            LearningRate = resolved.Choose($"{Name}-learning-rate", usual.LearningRate),
            WarmupSteps = resolved.Choose($"{Name}-warmup-steps", usual.WarmupSteps),
            WeightDecay = resolved.Choose($"{Name}-weight-decay", usual.WeightDecay),
        };
        bool isValid = settings is { Epochs: > 0, BatchSize: > 0, LearningRate: > 0 }
            and ({ Optimizer: "momentum", WeightDecay: null } or { Optimizer: "adamw", WeightDecay: >= 0 });
        if (!isValid)
        {
            throw new ArgumentException(
                $"'resolved' has an invalid recipe for {Name}: it needs epochs, a batch size and a learning rate above 0, and either "
                + "adamw with a weight decay or momentum with none");
        }

        return new NetworkCandidate(isLinear, sizes)
        {
            Settings = settings,
            Patience = resolved.Choose($"{Name}-patience", usual.Patience()),
        };
    }

    public override double EstimateOnnxBytes(EncodedTable table) => CountWeightBytes(table.Preprocessor);

    public override MemoryNeed EstimateMemory(EncodedTable table, MemoryUse use)
    {
        const int AdamStates = 2;
        int batch = TableWorkload.DefaultsFor(table.Preprocessor, table.TrainingRows).BatchSize;
        var own = new MemoryUse(batch / use.Mesh[MeshShape.Data], MicroBatches: 1, AdamStates)
        {
            Model = Model,
            Mesh = use.Mesh,
        };
        return TableModels.EstimateMemory(table.Preprocessor.With(NumberFeatures.Scaled), table.TrainingRows, own);
    }

    // Its layers read only the scaled features, which come first in a row.
    public override nn.Module<Tensor, Tensor> Create(TablePreprocessor preprocessor)
    {
        ModelDescription usual = TableModels.Describe(preprocessor.With(NumberFeatures.Scaled), Model, ResolvedGroup.CreateEmpty());
        JsonObject? options = Sizes ?? usual.Architecture.Options;
        return TableModels.Create(usual with { Architecture = usual.Architecture with { Options = options } });
    }

    public override void Inherit(nn.Module model, TablePreprocessor preprocessor, nn.Module earlier, TablePreprocessor kept) =>
        TableModels.StartFrom(model, preprocessor, earlier, kept);

    public override void Fit(nn.Module<Tensor, Tensor> model, MemberFit fit)
    {
        Hyperparameters defaults = Settings!;
        Func<Tensor, Tensor, Tensor> loss = TableModels.LossFor(fit.Preprocessor.Target);
        using optim.Optimizer optimizer = defaults.Optimizer == "momentum"
            ? optim.SGD(model.parameters(), defaults.LearningRate, momentum: 0.9)
            : new DistributedAdam(model.parameters(), weightDecay: defaults.WeightDecay!.Value);
        using DataParallel? strategy = fit.Group is { WorldSize: > 1 } group ? new(group) : null;
        strategy?.Attach(model, optimizer);
        // Of divided rows, each rank draws the whole batch and takes those that it owns.
        ProcessGroup? slicing = fit.Training.Data.RowPartition is null ? fit.Group : null;
        var sampler = new DistributedSampler(fit.Training.Count, defaults.BatchSize, slicing?.Rank ?? 0, slicing?.WorldSize ?? 1, fit.Seed);
        var order = new RowOrder(fit.Training.Count, RowFile.RowBytes(fit.Preprocessor.Width), fit.IsLarge, DataRuleSet.Latest);
        (int first, int owned) = fit.Training.Owned;
        long step = 0, steps = (long)defaults.Epochs * sampler.BatchesPerEpoch;
        double min = fit.IsContinued ? Validate(model, fit, loss) : double.PositiveInfinity, progress = 0;
        double timeUsed = 0;

        using var scope = NewDisposeScope();
        Tensor[] parameters = [.. model.parameters().Select(static parameter => parameter.detach())];
        Tensor[] best = Array.ConvertAll(parameters, static parameter => parameter.clone());
        for (int epoch = 0, bestEpoch = 0; progress < 1 && epoch - bestEpoch <= Patience; epoch++)
        {
            sampler.SetEpoch(epoch);
            EpochOrder? blocks = order.Shuffle(fit.Seed, epoch);
            for (int batch = 0; batch < sampler.BatchesPerEpoch && progress < 1; batch++)
            {
                (int start, int count) = sampler.LocalSlice(batch);
                long[] rows = blocks is null ? sampler.LocalIndices(batch).ToArray() : new long[count];
                blocks?.Invoke(start, rows);
                if (owned < fit.Training.Count) rows = Array.FindAll(rows, row => row >= first && row < first + owned);
                Step(rows, defaults.LearningRateAt(step, defaults.LearningRate) * Hyperparameters.CosineDecay(progress));
                if (strategy is null || step % StepsPerSharedClock == 0) timeUsed = fit.TimeUsed();
                step++;
                progress = Math.Max((double)step / steps, timeUsed);
            }

            double validated = Validate(model, fit, loss);
            if (!(validated < min)) continue;
            if (validated < min - MinImprovement) bestEpoch = epoch;
            min = validated;
            foreach ((Tensor kept, Tensor parameter) in best.Zip(parameters)) kept.copy_(parameter);
        }

        // Restored first, because Complete refuses the NaN that later epochs may have left.
        foreach ((Tensor kept, Tensor parameter) in best.Zip(parameters)) parameter.copy_(kept);
        strategy?.Complete();

        void Step(long[] rows, double rate)
        {
            using var own = NewDisposeScope();
            foreach (optim.ILearningRateController settings in optimizer.ParamGroups) settings.LearningRate = rate;
            optimizer.zero_grad();
            if (rows.Length > 0)
            {
                (Tensor features, Tensor labels) = fit.Training.Gather(rows);
                Tensor mean = loss(model.call(features), labels);
                (strategy is null ? mean : mean * rows.Length).backward();
            }

            if (strategy is null) optimizer.step();
            else strategy.Step(optimizer, weight: rows.Length);
        }
    }

    private Hyperparameters ChooseDefaults(TablePreprocessor preprocessor, FitSize size)
    {
        if (isLinear && TfIdf.Leads(preprocessor)) return TfIdf.ChooseDefaults(preprocessor.Target, size.Rows);
        Hyperparameters defaults = TableWorkload.DefaultsFor(preprocessor, size.Rows);
        if (isLinear) return TableWorkload.DefaultsOf(TableModels.Linear, defaults);
        return size.IsFold
            ? defaults with { Epochs = (int)Math.Ceiling(defaults.Epochs * FoldEpochs) }
            : TableBatchSize.Scale(defaults, preprocessor, size.Rows);
    }

    private static double Validate(nn.Module<Tensor, Tensor> model, MemberFit fit, Func<Tensor, Tensor, Tensor> loss)
    {
        using var noGradient = no_grad();
        OutputSample? sample = fit.Preprocessor.Target is { Metric: not null } target ? new(target, fit.Validation.Count) : null;
        Span<double> sum = sample?.Values ?? [0];
        foreach (long[] rows in fit.Validation.ShareOf(fit.Group?.Rank ?? 0, fit.Group?.WorldSize ?? 1).Chunk(EvaluationRows))
        {
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = fit.Validation.Gather(rows);
            if (sample is not null) sample.Set(rows, model.call(features), labels);
            else sum[0] += loss(model.call(features), labels).item<float>() * (double)rows.Length;
        }

        fit.Group?.AllReduce(sum);
        return sample?.Error() ?? (sum[0] / fit.Validation.Count);
    }

    private double CountWeightBytes(TablePreprocessor preprocessor) =>
        sizeof(float) * TableModels.SizeOf(preprocessor.With(NumberFeatures.Scaled), Model).Parameters;
}
