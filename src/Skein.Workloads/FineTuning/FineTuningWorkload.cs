using Skein.Data.Texts;
using Skein.Training;
using Skein.Training.Kernels.CrossEntropy;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Pretrained.Families;
using Skein.Workloads.Tables;
using Skein.Workloads.Texts;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Creates the workloads that fine-tune a pretrained transformer. Each has one model, named <see cref="PretrainedModel.Folder"/>, and
/// reads no data until it is inspected or loaded. The defaults are AdamW, a linear warm-up and decay, and a gradient norm of at most 1.
/// </summary>
/// <remarks>
/// The warm-up takes 5% of the steps, and at most 100. A language model trains for 3 epochs in batches of 8. Its learning rate is 0.04 /
/// width, within 1e-5 to 1e-3. With LoRA, or if Skein pretrained the model, it is 0.3 / width, within 2e-4 to 3e-3. BERT trains for 4
/// epochs in batches of 32, at 5e-5 * (768 / width)^2, within 2e-5 to 1e-3. LoRA multiplies that rate by ten, up to 3e-3, and trains the
/// head in full. On small data, BERT and models that Skein pretrained get up to 20 epochs. BERT has no sequence parallelism.
/// </remarks>
public static class FineTuningWorkload
{
    /// <summary>The name of the workloads, and of the architecture in <c>model.json</c>.</summary>
    public const string Name = "pretrained";

    internal const int LanguageBatch = 8;

    private const string AllLinear = "all-linear";
    private const int ClassifierBatch = 32, FewestSteps = 200, MaxEpochs = 20, MaxWarmup = 100;
    private const int FewestStepsOfOwnModel = 1000, LargestBatch = 128, FewestGrownEpochSteps = 1000;

    // Measured peaks, with the copies that preparation makes. A classifier's row also has the keys of its split.
    private const int SequenceBytes = 64, LabeledRowBytes = 300;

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
        // Such a model is small, and has its whole task to learn.
        int fewestSteps = model.IsPretrainedBySkein ? FewestStepsOfOwnModel : 0;
        return ForSequences(model, data, options ?? new(), FitSequences);

        Workload FitSequences(Workload workload, DataReport report, TrainingData splits) =>
            WithRecipes(workload, splits, fewestSteps, LargestBatch).WithData(report, _ => splits);
    }

    /// <summary>Like <see cref="ForLanguageModel"/>, with the caller's function to fit the defaults to the data and attach it.</summary>
    internal static Workload ForSequences(
        PretrainedModel model, LanguageData data, FineTuningOptions options, Func<Workload, DataReport, TrainingData, Workload> fit)
    {
        model = model.ExtendContext(options.Context ?? options.UsualContext);
        // A context that is out of range is refused before any data is read.
        _ = ContextOf(model, options);
        int width = model.Config.Shape.Width;
        InitialAdapter? adapter = InitialAdapter.Of(data.Initial), continued = adapter?.Base == model.Folder ? adapter : null;
        // Wider models need smaller steps: 1e-5 for 7B parameters, or 2e-4 with adapters. Muon leaves large weights.
        bool takesLargeSteps = options.ForLora || model.IsPretrainedBySkein;
        double rate = takesLargeSteps ? Math.Clamp(0.3 / width, 2e-4, 3e-3) : Math.Clamp(0.04 / width, 1e-5, 1e-3);
        Workload outline = Outline(model, options, () => CreateLanguageModel(model, options), new(3, LanguageBatch, "adamw", rate)) with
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
            var prepared = PreparedSequences.Prepare(model, data, options);
            int context = prepared.Context;
            CorpusSplit[] splits = [.. new[] { prepared.Training, prepared.Validation, prepared.Test }.OfType<CorpusSplit>()];
            int longest = data.IsPacked ? context : splits.Max(static split => split.Longest) - 1;
            int? length = FixedLength(options, longest, context);
            SequenceDataset training = new(prepared.Training, length, data.IsPacked), test = new(prepared.Test, length, data.IsPacked);
            SequenceDataset? validation = prepared.Validation is { } heldOut ? new(heldOut, length, data.IsPacked) : null;
            var footprint = new MemoryFootprint(model, length ?? longest) { PromptTokens = prepared.MeanPrompt };
            bool trainsTokens = options.ForLora && options.Rules.TrainsUnusedTokens;
            int[] untrained = trainsTokens ? UntrainedTokens.In(prepared, model, options.Corpus.Group) : [];
            // The windows of a text need no index.
            CorpusSplit[] indexed = prepared.Format == SequenceTokenizer.PlainText ? [] : splits;
            Workload fitted = outline with
            {
                Footprint = footprint,
                EstimateMemory = use => footprint.Estimate(use with { KeepsBest = validation is not null }),
                EstimateHostMemory = use => CorpusSplit.EstimateIndex(indexed, SequenceBytes, use),
                CreateExcerpt = () => model.CreateExcerpt(model.Config.Shape),
                Miniature = model.CreateMiniature(model.Config.Shape),
                TokensPerSample = training.MeanLength,
                Size = new(training.Count)
                {
                    Parameters = model.Config.CountParameters(),
                    TokensPerSample = training.MeanLength,
                    TestSamples = test.Count,
                },
                DescribeModel = _ => ChatSettings.AddTo(FineTunedModel.Describe(model, context, prepared.Format), prepared),
                ConfigureLora = lora => outline.ConfigureLora!(lora with { TrainableTokens = [.. lora.TrainableTokens.Union(untrained)] }),
            };
            // Each example of a packed row attends alone.
            double usual = data.IsPacked ? (double)prepared.Training.Tokens / prepared.Training.Sequences : training.MeanLength;
            bool gains = ProductLibrary.GainsFromOneDnn(model.Config.Shape, LanguageBatch, usual, length ?? longest);
            if (gains && !model.IsUntrained) fitted = ProductLibrary.PreferOneDnn(fitted);
            List<string> lines = [.. prepared.Report.Lines];
            if (data.IsPacked) lines.Add($"  {"packing",-11} {training.Count:N0} rows, {training.MeanLength / context:P0} full");
            List<Notice> notices = [.. prepared.Report.Notices, .. UntrainedTokens.Notes(untrained, model)];
            notices.InsertRange(0, prepared.Saved.NoteReplacement(model, data.Path));
            if (adapter != continued)
            {
                notices.Add(NoticeCode.ModelChoice, $"the base model {adapter!.Base} is gone, so new adapters start on the merged one");
            }

            SequenceDataset? unseen = prepared.UnseenTest is { } others ? new(others, length, data.IsPacked) : null;
            ScoredText scored = MeasureHeldOut(model, prepared, test, options.Corpus, notices);
            var loaded = new TrainingData(training, test)
            {
                Validation = validation is null ? null : new(validation) { KeepBest = true, IncludesEnds = true },
                BaseComparison = PlanComparison(model, data, prepared, test, scored),
                Audit = prepared.Audit,
                HeldOut = prepared.HeldOut,
                UnseenTest = unseen,
                ScoredText = scored,
            };
            return fit(fitted, new(lines, notices), loaded);
        });
    }

    /// <summary>Returns the workload that fine-tunes BERT to predict the class or the number of a text.</summary>
    /// <param name="model">A BERT model, with or without a classifier head.</param>
    /// <param name="prepare">Reads the texts; called at most once.</param>
    /// <param name="options">The context length, and whether adapters are trained.</param>
    /// <exception cref="ArgumentException">The model is not BERT, or the context length is out of range.</exception>
    internal static Workload ForTexts(PretrainedModel model, Func<TextSource> prepare, FineTuningOptions options)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (model.Family != ModelFamily.Bert) throw new ArgumentException($"{model.Folder} holds {model.ModelType}, not BERT");
        int context = ContextOf(model, options);
        // 5e-5 for BERT-base, 2e-4 for MiniLM.
        double full = Math.Clamp(5e-5 * Math.Pow(768.0 / model.Config.Shape.Width, 2), 2e-5, 1e-3);
        var defaults = new Hyperparameters(4, ClassifierBatch, "adamw", options.ForLora ? Math.Min(10 * full, 3e-3) : full);
        Workload outline = Outline(
            model, options, static () => throw new InvalidOperationException("use the fitted workload"), defaults) with
        {
            Loss = TableModels.Loss,
            ConfigureLora = lora =>
                WithOwnNames(model, lora with { Trainable = [.. lora.Trainable.Union([.. NewPooler(model), "classifier"])] }),
        };
        return outline.FittedBy(() => FitClassifier(outline, model, prepare(), options));
    }

    internal static int ContextOf(PretrainedModel model, FineTuningOptions options) => options.Context switch
    {
        null => Math.Min(options.UsualContext, model.Context),
        >= 2 and var context when context <= model.Context => context,
        var other => throw new ArgumentException($"the context length is {other}: for {model.Folder} it must be from 2 to {model.Context}"),
    };

    private static Workload FitClassifier(
        Workload outline, PretrainedModel model, TextSource source, FineTuningOptions options)
    {
        int context = ContextOf(model, options);
        (TextTable table, Target target) = (source.Table, source.Table.Target);
        var texts = TokenizedTexts.Prepare(source, new(model, context), SequenceTokenizer.Identify(model), options);
        CorpusSplit[] splits = texts.Splits;
        int longest = splits.Max(static split => split.Longest);
        int? length = FixedLength(options, longest, context);
        var footprint = new MemoryFootprint(model, length ?? longest);
        Workload fitted = outline with
        {
            Models = [outline.Models[0] with { Create = _ => CreateClassifier(model, target, options) }],
            CreateDeferredModel = () => model.CreateClassifier(target.Width, deferWeights: true),
            Footprint = footprint,
            EstimateMemory = footprint.Estimate,
            EstimateHostMemory = use => CorpusSplit.EstimateIndex(splits, LabeledRowBytes, use),
            CreateExcerpt = () => model.CreateExcerpt(model.ShapeFor(target.Width)),
            Miniature = model.CreateMiniature(model.ShapeFor(target.Width)),
            Loss = TableModels.LossFor(target),
            DescribeModel = _ => FineTunedModel.Describe(model, context, table.Column, target, table.Reading),
            LoadDataAsync = _ => Task.FromResult(new WorkloadData(Open(splits[0], null).ToMemory(), Open(splits[^1], null).ToMemory())),
        };
        TextDataset training = Open(splits[0], length);
        TextDataset? validation = splits[1].Count == 0 ? null : Open(splits[1], length);
        var data = new TrainingData(training, table.HasTest ? Open(splits[2], length) : validation ?? training);
        double meanTokens = (double)splits.Sum(static split => split.Tokens) / splits.Sum(static split => split.Sequences);
        bool gains = ProductLibrary.GainsFromOneDnn(model.Config.Shape, ClassifierBatch, meanTokens, length ?? longest);
        if (gains && !model.IsUntrained) fitted = ProductLibrary.PreferOneDnn(fitted);
        DataReport report = DataReport
            .Of(table, texts.Rows, $"{model.Folder} ({model.ModelType})", meanTokens, texts.Truncated, context, model.Context)
            .With([.. texts.Notices, .. HeadLabels.Notes(model, target.Labels)])
            .With(model.Tokenizer.Difference is { } difference ? [new(NoticeCode.TokenizerDifference, difference)] : []);
        data = data with { Validation = validation is null ? null : new(validation), Target = target };
        data = data with { Audit = SplitAudit.OfTable(texts.Keys) };
        if (table.TestWithUnknownLabels is { } test)
        {
            data = data with { UnknownTest = new(target, () => test, table.ReadLabeled, new TextEncoder(model, context).EncodeRows) };
        }

        // The batch of short texts grows only to the tokens that long ones have.
        int largestBatch = Math.Min(LargestBatch, ClassifierBatch * FineTuningOptions.DefaultContext / Math.Max(1, longest));
        return WithRecipes(fitted, data, FewestSteps, largestBatch).WithData(report, _ => data);

        TextDataset Open(CorpusSplit split, int? fixedLength) => new(split, target, fixedLength);
    }

    private static BaseComparison PlanComparison(
        PretrainedModel model, LanguageData data, PreparedSequences prepared, SequenceDataset test, ScoredText scored)
    {
        var answers = new SampleAnswers(model, prepared, test.Owned) { Sources = scored.Sources };
        string start = data.Initial?.Folder ?? model.Folder;
        string? startFormat = FineTunedModel.ReadDataFormat(start);
        // The user's template stays, since the data cannot be scored without it. Alpaca's goes with the weights that learned it.
        PreparedSequences unlearned = data.ChatTemplateFile is null
            ? prepared with { TemplateSource = ChatSettings.Read(start).Template, Saved = SavedFormat.Read(start) }
            : prepared;
        return new(answers.ListPrompts, answers.Answer, DescribeUnchanged) { IsUntrained = model.IsUntrained };

        ModelDescription DescribeUnchanged(ModelDescription trained) =>
            ChatSettings.AddTo(FineTunedModel.MarkUnchanged(trained, startFormat), unlearned);
    }

    private static ScoredText MeasureHeldOut(
        PretrainedModel model, PreparedSequences prepared, SequenceDataset test, CorpusOptions options, List<Notice> notices)
    {
        var meter = new TextMeter(model.Tokenizer);
        var sizes = ScoredText.Measure(prepared.Test, prepared.Validation, prepared.UnseenTest, meter, options.Group);
        ScoredSource[] sources = SourceSequences.Gather(test, meter, options.Group, notices);
        return sizes with { Sources = sources };
    }

    // A multiple of 8 suits sequence parallelism.
    private static int? FixedLength(FineTuningOptions options, int longest, int context) =>
        options.HasFixedLength ? Math.Min(context, (longest + 7) / 8 * 8) : null;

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

    private static Workload Outline(
        PretrainedModel model, FineTuningOptions options, Func<nn.Module<Tensor, Tensor>> create, Hyperparameters defaults)
    {
        return new()
        {
            Name = Name,
            Description = $"fine-tunes {model.Folder}",
            Models = [new(model.Folder, _ => create(), TensorPlan: _ => PretrainedFamily.Plan(model.Config.Shape))],
            Defaults = defaults with { MaxGradientNorm = 1 },
            LearningRateSchedule = Recipe.DecayLinearly,
        };
    }

    private static Workload WithRecipes(Workload workload, TrainingData data, int fewestSteps, int largestBatch)
    {
        JobSize size = workload.Size with { Samples = data.Train.Count };
        return workload with
        {
            Size = size,
            Defaults = Choose(size).Settings,
            Recipes = (_, job) => new(Choose(job)) { SplitsExactly = true, Growth = new(largestBatch, FewestGrownEpochSteps) },
        };

        Recipe Choose(JobSize job)
        {
            Hyperparameters defaults = workload.Defaults;
            long steps = job.CountBatches(defaults.BatchSize);
            int epochs = (int)Math.Clamp(fewestSteps / steps, defaults.Epochs, MaxEpochs);
            int warmup = (int)Math.Min(MaxWarmup, epochs * steps / 20);
            return new(defaults with { Epochs = epochs, WarmupSteps = warmup }, workload.LearningRateSchedule);
        }
    }
}
