using Skein.Core.Files;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Constraints;
using Skein.Workloads.Migrations;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Language;

/// <summary>
/// A stored language model, whether built in, fine-tuned or from Hugging Face, with everything that generation needs. Only
/// <see cref="Load"/> needs LibTorch. Immutable and thread-safe.
/// </summary>
internal sealed class LanguageModelFolder
{
    private readonly Func<WeightDtype, nn.Module<Tensor, Tensor>> load;

    private LanguageModelFolder(string path, TextTokenizer tokenizer, int context, Func<WeightDtype, nn.Module<Tensor, Tensor>> load)
    {
        Path = path;
        Tokenizer = tokenizer;
        Context = context;
        this.load = load;
    }

    /// <summary>The path as the user wrote it.</summary>
    public string Path { get; }

    public TextTokenizer Tokenizer { get; }

    /// <summary>The most tokens that the model reads at once.</summary>
    public int Context { get; }

    /// <summary>The Hugging Face folder; null for a built-in model.</summary>
    public PretrainedModel? Pretrained { get; private init; }

    /// <summary>The model's own sampling settings and end-of-sequence tokens.</summary>
    public GenerationOptions Defaults { get; private init; } = new();

    /// <summary>The reasons why its text may not be the expected one.</summary>
    public IReadOnlyList<Notice> Notices { get; private init; } = [];

    /// <summary>Whether it has learned from windows that start anywhere, so that the end of a long text is a valid prompt.</summary>
    public bool ContinuesAnyText => Pretrained is null || IsOwnBaseModel(Pretrained);

    /// <summary>Returns whether a path holds a model that <see cref="Open"/> takes. It reads no weights.</summary>
    /// <exception cref="InvalidDataException">It is a Hugging Face folder that is damaged or not supported.</exception>
    public static bool IsAt(string path)
    {
        bool isFromElsewhere = false;
        try
        {
            isFromElsewhere = PretrainedModel.IsFromElsewhere(path);
            return isFromElsewhere
                ? PretrainedModel.Open(path).Family != ModelFamily.Bert
                : ModelFolder.Describe(path).PreprocessingKind is FineTuningWorkload.Name or LanguageModel.PreprocessingKind;
        }
        catch (Exception error) when (!isFromElsewhere && error is InvalidDataException or FileNotFoundException or ArgumentException)
        {
            // It is an exported file, or opening it reports the problem.
            return false;
        }
    }

    /// <summary>Opens a run directory, a model folder or a Hugging Face folder.</summary>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The model is damaged, or is no language model.</exception>
    public static LanguageModelFolder Open(string path)
    {
        if (PretrainedModel.Find(path) is { } pretrained) return OpenPretrained(path, pretrained);
        StoredFormat.RunDirectory.CheckFolder(path);
        if (EarlyLanguageRun.Describe(path) is { } early) return OpenBuiltIn(path, early, () => LoadEarly(path, early));

        ModelDescription description = ModelFolder.Describe(path);
        return description.PreprocessingKind switch
        {
            LanguageModel.PreprocessingKind => OpenBuiltIn(path, description, () => TrainedModel.Load(path).Module),
            FineTuningWorkload.Name => OpenPretrained(path, PretrainedModel.Open(ModelFolder.Find(path))),
            _ => throw new InvalidDataException(
                $"{path} holds a model of {description.Architecture.Workload}, which is not a language model: train one with skein "
                + "train language-model"),
        };
    }

    /// <summary>Loads the network in evaluation mode. The caller disposes it.</summary>
    /// <param name="device">Its device.</param>
    /// <param name="dtype">Its dtype; null for that of <see cref="InferenceDtype"/>.</param>
    public nn.Module<Tensor, Tensor> Load(Device device, WeightDtype? dtype = null)
    {
        nn.Module<Tensor, Tensor> module = load(dtype ?? InferenceDtype.Choose(Path, Pretrained, device));
        try
        {
            module.eval();
            return module.MoveTo(device);
        }
        catch
        {
            module.Dispose();
            throw;
        }
    }

    /// <summary>Returns whether a prompt is too long to answer.</summary>
    public bool Exceeds(IReadOnlyList<int> prompt) => !ContinuesAnyText && prompt.Count > Context;

    /// <summary>Starts the answer to a prompt that fits. It ends with the context, rather than forget the start of the prompt.</summary>
    public GeneratedSequence StartAnswer(
        IReadOnlyList<int> prompt, GenerationOptions options, TextTokenizer decoder, long stream, TokenConstraint? constraint = null)
    {
        int room = ContinuesAnyText ? options.Tokens : Context - prompt.Count + 1;
        return new(prompt, options with { Tokens = Math.Min(options.Tokens, room) }, decoder, stream) { Constraint = constraint };
    }

    private static bool IsOwnBaseModel(PretrainedModel model) => model is { IsPretrainedBySkein: true, Tokenizer.ChatTemplate: null };

    // A small base model samples like a built-in one, because its greedy text soon repeats itself.
    public static GenerationOptions ChooseDefaults(PretrainedModel model)
    {
        GenerationOptions stored = model.ReadGenerationOptions();
        if (stored.Temperature > 0 || !IsOwnBaseModel(model)) return stored;
        return stored with { Temperature = new GenerationOptions().Temperature, TopK = null };
    }

    private static LanguageModelFolder OpenPretrained(string path, PretrainedModel model)
    {
        if (model.Family == ModelFamily.Bert)
        {
            throw new InvalidDataException($"{path} holds BERT, which cannot generate text: run a classifier with skein predict");
        }

        List<Notice> notices = [];
        if (FineTunedModel.IsUnchanged(model.Folder))
        {
            notices.Add(NoticeCode.ModelChoice, $"{path} has the weights that its fine-tune started from, since no step improved on them");
        }

        if (model.Tokenizer.Difference is { } difference) notices.Add(NoticeCode.TokenizerDifference, difference);
        if (GenerationConfig.Unused(model.Folder) is [_, ..] unused)
        {
            notices.Add(NoticeCode.GenerationSettings,
                $"these settings of {GenerationConfig.Name} are not used: {string.Join(", ", unused)}");
        }

        return new(path, model.Tokenizer, model.Context, dtype => model.LoadLanguageModel(dtype))
        {
            Pretrained = model,
            Defaults = ChooseDefaults(model),
            Notices = notices,
        };
    }

    private static LanguageModelFolder OpenBuiltIn(string path, ModelDescription description, Func<nn.Module<Tensor, Tensor>> load)
    {
        LanguageOptions language = LanguageModel.OptionsOf(description);
        return new(path, TextTokenizer.Create(language.Tokenizer!), language.Context!.Value, LoadAs);

        nn.Module<Tensor, Tensor> LoadAs(WeightDtype dtype)
        {
            nn.Module<Tensor, Tensor> module = load();
            if (dtype == WeightDtype.BFloat16) DeferredWeights.Cast(module, bfloat16);
            return module;
        }
    }

    private static nn.Module<Tensor, Tensor> LoadEarly(string path, ModelDescription description)
    {
        nn.Module<Tensor, Tensor> module = TaskRegistry.Named(description.Architecture.Workload).CreateModel(description);
        try
        {
            SafeTensors.Load(System.IO.Path.Combine(path, ModelFolder.WeightsFile), module);
            return module;
        }
        catch
        {
            module.Dispose();
            throw;
        }
    }
}
