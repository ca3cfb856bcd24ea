using Skein.Data.Prediction;
using Skein.Data.Texts;
using Skein.Training;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Creates the workloads that fine-tune a pretrained transformer. Each has one model, named <see cref="PretrainedModel.Folder"/>, and
/// reads no data until it is inspected or loaded. The defaults are AdamW, a linear warm-up and decay, and a gradient norm of at most 1.
/// </summary>
public static class FineTuningWorkload
{
    /// <summary>The name of the workloads, and of the architecture in <c>model.json</c>.</summary>
    public const string Name = "pretrained";

    private const string AllLinear = "all-linear";
    private const int UsualContext = 512, LanguageBatch = 8, ClassifierBatch = 32, FewestSteps = 200, MostEpochs = 20, MostWarmup = 100;

    /// <summary>Returns the workload that fine-tunes a causal language model. The loss is the mean over the learned tokens.</summary>
    /// <param name="model">A model of the Llama family, or GPT-2.</param>
    /// <param name="data">Plain text, documents, prompts with completions, or conversations.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">The model is BERT, or the context length is out of range.</exception>
    public static Workload ForLanguageModel(PretrainedModel model, LanguageData data, FineTuningOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(model);
        ArgumentNullException.ThrowIfNull(data);
        if (model.Family == ModelFamily.Bert) throw new ArgumentException($"{model.Folder} holds BERT, not a causal language model");
        options ??= new();
        int context = ContextOf(model, options), width = model.Config.Shape.Width;
        InitialAdapter? adapter = InitialAdapter.Of(data.Initial), continued = adapter?.Base == model.Folder ? adapter : null;
        // Wider models need smaller steps: 1e-5 for 7B parameters, or 2e-4 with adapters.
        double rate = options.ForLora ? Math.Clamp(0.3 / width, 2e-4, 3e-3) : Math.Clamp(0.04 / width, 1e-5, 1e-3);
        Workload outline = Outline(model, () => CreateLanguageModel(model, options), new(3, LanguageBatch, "adamw", rate)) with
        {
            Loss = static (logits, labels) => nn.functional.cross_entropy(logits.flatten(0, 1).to(float32), labels.flatten()),
            Objective = ChunkedCrossEntropy.Objective,
            // Like peft's all-linear, without the output projection.
            ConfigureLora = lora =>
            {
                bool adaptsAll = lora.Targets is [AllLinear] || (lora.Targets is [] && continued is null);
                lora = WithOwnNames(model, adaptsAll ? lora with { Targets = ["attention.*", "mlp.*"] } : lora);
                return continued?.Continue(lora, model) ?? lora;
            },
        };
        return outline.FittedBy(() =>
        {
            var prepared = new PreparedSequences(model, data, context);
            IEnumerable<int> lengths = prepared.Training.Concat(prepared.Test).Select(static sequence => sequence.Tokens.Length - 1);
            int? length = FixedLength(options, lengths, context);
            int? packed = data.IsPacked ? context : null;
            SequenceDataset training = new(prepared.Training, length, packed), test = new(prepared.Test, length, packed);
            int[] untrained = options.ForLora && options.Rules.TrainsUnusedTokens ? UntrainedTokens.In(prepared, model) : [];
            Workload fitted = outline with
            {
                EstimateMemory = new MemoryFootprint(model, packed ?? length ?? lengths.Max()).Estimate,
                CreateExcerpt = () => model.CreateExcerpt(model.Config.Shape),
                TokensPerSample = training.MeanLength,
                DescribeModel = _ => ChatSettings.AddTo(FineTunedModel.Describe(model, context, prepared.Format), prepared),
                ConfigureLora = lora => outline.ConfigureLora!(lora with { TrainableTokens = [.. lora.TrainableTokens.Union(untrained)] }),
            };
            List<string> lines = [.. prepared.Report.Lines];
            if (data.IsPacked) lines.Add($"  {"packing",-11} {training.Count:N0} rows, {training.MeanLength / context:P0} full");
            List<Notice> notices = [.. prepared.Report.Notices, .. UntrainedTokens.Notes(untrained, model)];
            if (adapter != continued)
            {
                notices.Add(NoticeCode.ModelChoice, $"the base model {adapter!.Base} is gone, so new adapters start on the merged one");
            }

            return Fit(fitted, new(lines, notices), new(training, test));
        });
    }

    /// <summary>Returns the workload that fine-tunes BERT to predict the class or the number of a text.</summary>
    /// <param name="model">A BERT model, with or without a classifier head.</param>
    /// <param name="prepare">Reads the texts; called at most once.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">The model is not BERT, or the context length is out of range.</exception>
    public static Workload ForClassifier(PretrainedModel model, Func<PreparedTexts> prepare, FineTuningOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (model.Family != ModelFamily.Bert) throw new ArgumentException($"{model.Folder} holds {model.ModelType}, not BERT");
        options ??= new();
        int context = ContextOf(model, options);
        // 5e-5 for BERT-base, 2e-4 for MiniLM.
        double full = Math.Clamp(5e-5 * Math.Pow(768.0 / model.Config.Shape.Width, 2), 2e-5, 1e-3);
        var defaults = new Hyperparameters(4, ClassifierBatch, "adamw", options.ForLora ? Math.Min(10 * full, 3e-3) : full);
        Workload outline = Outline(model, static () => throw new InvalidOperationException("use the fitted workload"), defaults) with
        {
            Loss = TableModels.Loss,
            ConfigureLora = lora =>
                WithOwnNames(model, lora with { Trainable = [.. lora.Trainable.Union([.. NewPooler(model), "classifier"])] }),
        };
        return outline.FittedBy(() =>
        {
            PreparedTexts texts = prepare();
            var encoder = new TextEncoder(model, context);
            EncodedTexts[] splits =
                [.. new[] { texts.Training, texts.Validation, texts.Test ?? [] }.Select(rows => encoder.Encode(rows, texts.Target))];
            IEnumerable<int> lengths = splits.SelectMany(static split => split.Tokens).Select(static tokens => tokens.Length);
            int? length = FixedLength(options, lengths, context);
            Workload fitted = outline with
            {
                Models = [outline.Models[0] with { Create = _ => CreateClassifier(model, texts.Target, options) }],
                CreateDeferredModel = () => model.CreateClassifier(texts.Target.Width, deferWeights: true),
                EstimateMemory = new MemoryFootprint(model, length ?? lengths.Max()).Estimate,
                CreateExcerpt = () => model.CreateExcerpt(model.ShapeFor(texts.Target.Width)),
                Loss = TableModels.LossFor(texts.Target),
                DescribeModel = _ => FineTunedModel.Describe(model, context, texts.Column, texts.Target, texts.Reading),
                LoadDataAsync = _ => Task.FromResult(new WorkloadData(splits[0].InMemory(), splits[texts.Test is null ? 1 : 2].InMemory())),
            };
            TextDataset training = new(splits[0], length);
            TextDataset? validation = texts.Validation.Count == 0 ? null : new(splits[1], length);
            var data = new TrainingData(training, texts.Test is null ? validation ?? training : new(splits[2], length));
            int truncated = splits.Sum(static split => split.Truncated);
            var report = DataReport.Of(texts, $"{model.Folder} ({model.ModelType})", lengths.Average(), truncated, context, model.Context)
                .With(HeadLabels.Notes(model, texts.Target.Labels))
                .With(model.Tokenizer.Difference is { } difference ? [new(NoticeCode.TokenizerDifference, difference)] : []);
            return Fit(
                fitted, report,
                data with { Validation = validation is null ? null : new(validation), Target = texts.Target, Split = texts.Keys });
        });
    }

    internal static int ContextOf(PretrainedModel model, FineTuningOptions options) => options.Context switch
    {
        null => Math.Min(UsualContext, model.Context),
        >= 2 and var context when context <= model.Context => context,
        var other => throw new ArgumentException($"the context length is {other}: for {model.Folder} it must be from 2 to {model.Context}"),
    };

    // A multiple of 8 suits sequence parallelism.
    private static int? FixedLength(FineTuningOptions options, IEnumerable<int> lengths, int context) =>
        options.HasFixedLength ? Math.Min(context, (lengths.Max() + 7) / 8 * 8) : null;

    // Accepts peft's names, such as q_proj, beside the module's own.
    private static LoraOptions WithOwnNames(PretrainedModel model, LoraOptions lora)
    {
        IReadOnlyList<MappedModule> modules = model.Modules(model.Config.Shape);
        return lora with { Targets = Translate(lora.Targets.Except([AllLinear])), Trainable = Translate(lora.Trainable) };

        string[] Translate(IEnumerable<string> patterns) =>
        [
            .. patterns.SelectMany(pattern => modules
                .Where(module => $".{module.Stored}".EndsWith($".{pattern}", StringComparison.Ordinal))
                .Select(static module => module.Own).DefaultIfEmpty(pattern)),
        ];
    }

    private static IEnumerable<string> NewPooler(PretrainedModel model) =>
        model.NewModules(1).Where(static name => name.EndsWith(".pooler", StringComparison.Ordinal));

    private static nn.Module<Tensor, Tensor> CreateClassifier(PretrainedModel model, Target target, FineTuningOptions options)
    {
        WeightDtype dtype = options.WeightDtype == WeightDtype.BFloat16 ? WeightDtype.BFloat16 : WeightDtype.Float32;
        var shape = model.ShapeFor(target.Width);
        return ForTraining(
            model, ClassifierHead.For(model, target, defers => model.Create(shape, defers && options.DefersWeights, dtype)));
    }

    internal static nn.Module<Tensor, Tensor> ForTraining(PretrainedModel model, nn.Module<Tensor, Tensor> classifier)
    {
        // A random pooler would shrink and mix the pretrained features, which slows the first epochs.
        foreach (string pooler in NewPooler(model)) nn.init.eye_(classifier.get_parameter($"{pooler}.weight")!);
        classifier.train();
        return classifier;
    }

    private static nn.Module<Tensor, Tensor> CreateLanguageModel(PretrainedModel model, FineTuningOptions options)
    {
        nn.Module<Tensor, Tensor> module = model.LoadLanguageModel(options.WeightDtype, options.DefersWeights);
        module.train();
        return module;
    }

    private static Workload Outline(PretrainedModel model, Func<nn.Module<Tensor, Tensor>> create, Hyperparameters defaults) => new()
    {
        Name = Name,
        Description = $"fine-tunes {model.Folder}",
        Models = [new(model.Folder, _ => create(), TensorPlan: _ => model.CreateTensorParallelPlan())],
        Defaults = defaults with { MaxGradientNorm = 1 },
        LearningRateSchedule = static (step, steps) => Math.Max(0, 1 - ((double)step / steps)),
    };

    private static Workload Fit(Workload workload, DataReport report, TrainingData data)
    {
        Hyperparameters defaults = workload.Defaults;
        int steps = (data.Train.Count + defaults.BatchSize - 1) / defaults.BatchSize;
        int epochs = data.Target is null ? defaults.Epochs : Math.Clamp(FewestSteps / steps, defaults.Epochs, MostEpochs);
        defaults = defaults with { Epochs = epochs, WarmupSteps = (int)Math.Min(MostWarmup, (long)epochs * steps / 20) };
        return (workload with { Defaults = defaults }).WithData(report, _ => data);
    }
}
