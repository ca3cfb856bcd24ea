using System.Runtime.CompilerServices;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Training;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained.Families;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Pretrained;

/// <summary>
/// A local Hugging Face folder with a model of a known <see cref="ModelFamily"/>: <c>config.json</c>, single or sharded safetensors in
/// fp32, fp16 or bf16, and <c>tokenizer.json</c>. It creates TorchSharp modules and keeps no file open. Immutable and thread-safe.
/// </summary>
/// <remarks>
/// It reads the files of transformers 4 and 5, and follows symbolic links. Token ids and greedy text equal those of transformers. In every
/// family, the linear layers are named <c>attention.query</c>, <c>.key</c>, <c>.value</c> and <c>.output</c>, and <c>mlp.gate</c>,
/// <c>.up</c> and <c>.down</c>. It supports sliding windows, the RoPE types default, linear and llama3, and Phi's longrope. It refuses yarn
/// and logit soft-capping. A classifier's missing pooler or head is created. Without <c>tokenizer.json</c>, llama2.c's <c>tok512.bin</c> is
/// read.
/// </remarks>
public sealed class PretrainedModel
{
    internal const string ConfigFile = "config.json";

    // A field of config.json, so that it also marks exports and fine-tunes.
    private const string OriginField = "pretrained_by", OwnOrigin = "skein";

    private static readonly ConditionalWeakTable<nn.Module, PretrainedModel> Sources = [];

    private readonly SettingsFile file;
    private readonly StoredWeights? weights;
    private readonly Lazy<Dictionary<string, byte[]>> smallFiles;
    private readonly Lazy<PretrainedTokenizer> tokenizer;

    private PretrainedModel(string folder)
    {
        Folder = folder;
        file = SettingsFile.Read(Path.Combine(folder, ConfigFile));
        Config = ModelConfig.Of(file);
        weights = new StoredWeights(folder, Config);
        string[] names = Weights.Labels == 0 ? [] : ModelConfig.LabelsOf(file);
        Labels = names.Length == Weights.Labels ? names : [.. Enumerable.Range(0, Weights.Labels).Select(static id => $"LABEL_{id}")];
        tokenizer = new(() => new PretrainedTokenizer(folder, file, Vocabulary));
        smallFiles = new(() => PretrainedTokenizer.Files.Append(GenerationConfig.Name)
            .Where(name => File.Exists(Path.Combine(folder, name)))
            .ToDictionary(static name => name, name => BoundedFile.ReadAllBytes(Path.Combine(folder, name), TokenizerFile.SizeLimit)));
    }

    private PretrainedModel(string folder, JsonObject config, StoredWeights? weights, Dictionary<string, byte[]> files)
    {
        Folder = folder;
        file = SettingsFile.Parse(folder, JsonSerializer.SerializeToUtf8Bytes(config));
        Config = ModelConfig.Of(file);
        Labels = [];
        this.weights = weights;
        smallFiles = new(files);
        tokenizer = new(() => IsUntrained
            ? new(Parse(TokenizerFile.Name), Parse(PretrainedTokenizer.ConfigFile), file, Vocabulary)
            : new(folder, file, Vocabulary));

        SettingsFile Parse(string name) => SettingsFile.Parse(name, files[name]);
    }

    /// <summary>The folder's absolute path.</summary>
    public string Folder { get; }

    /// <summary>The family, which decides whether the model is a language model or a classifier.</summary>
    internal ModelFamily Family => Config.Family.Kind;

    /// <summary>The <c>model_type</c>, such as <c>llama</c>, <c>qwen3</c>, <c>gemma3_text</c> or <c>bert</c>.</summary>
    public string ModelType => Config.Family.Type;

    /// <summary>The number of token embeddings, which may exceed the tokenizer's vocabulary.</summary>
    public int Vocabulary => Config.Shape.Vocabulary;

    /// <summary>The longest sequence that the model was made for, in tokens.</summary>
    public int Context => Config.Shape.Context;

    /// <summary>The token that a classifier takes for padding; null for a language model.</summary>
    public int? PaddingToken => Config.Shape.Encoder?.PaddingToken;

    /// <summary>The classes of the folder's own classifier head, in the order of its logits; empty if it has none.</summary>
    public IReadOnlyList<string> Labels { get; }

    /// <summary>The paths of the safetensors files.</summary>
    public IReadOnlyList<string> WeightFiles => [.. Weights.Files];

    /// <summary>The tokenizer, loaded on first use.</summary>
    /// <exception cref="InvalidDataException">The folder has no tokenizer, or a damaged one.</exception>
    public PretrainedTokenizer Tokenizer => tokenizer.Value;

    internal ModelConfig Config { get; }

    internal SettingsFile ConfigJson => file;

    internal StoredWeights Weights => weights ?? throw new InvalidOperationException($"{Folder} has no weights yet");

    /// <summary>Whether its modules get random weights. It then exists only in memory, and <see cref="Folder"/> merely names it.</summary>
    internal bool IsUntrained => weights is null;

    /// <summary>Whether Skein has trained it, or the model that it was fine-tuned from, from random weights.</summary>
    internal bool IsPretrainedBySkein => file[OriginField]?.ToString() == OwnOrigin;

    /// <summary>Whether a job may choose a longer context than <see cref="Context"/>.</summary>
    internal bool CanExtendContext => IsPretrainedBySkein && Config.Shape.Rotary is { } rotary && rotary == new RotaryScheme(rotary.Base);

    /// <summary>The files that a saved model copies, by name. They are read with the weights, since the folder may move later.</summary>
    internal IReadOnlyDictionary<string, byte[]> SmallFiles => smallFiles.Value;

    /// <summary>Returns whether <paramref name="path"/> is a folder whose <c>config.json</c> describes a Hugging Face model.</summary>
    /// <exception cref="InvalidDataException">Its <c>config.json</c> is not valid JSON.</exception>
    public static bool IsFolder(string path) =>
        SettingsFile.Read(Path.Combine(path, ConfigFile)).Fields.Any(static field => field.Key is "model_type" or "architectures");

    /// <summary>Opens the model of a fine-tuning run and verifies its checksum, or opens any other Hugging Face folder.</summary>
    /// <param name="path">
    /// A run directory, its model folder, or a Hugging Face folder. For a checkpoint, pass the result of <see cref="ModelFolder.Find"/>.
    /// </param>
    /// <returns>Null if the path holds none of these.</returns>
    /// <exception cref="InvalidDataException">As for <see cref="Open"/>, or the checksum differs.</exception>
    public static PretrainedModel? Find(string path)
    {
        path = StudyFiles.ResolveBestTrial(path);
        string inRun = Path.Combine(LocalPath.Checked(path), ModelFolder.Name);
        // A run directory has a config.json of its own.
        string folder = File.Exists(Path.Combine(path, RunFiles.Metrics)) || IsFolder(inRun) ? inRun : path;
        if (!IsFolder(folder) && !File.Exists(Path.Combine(folder, AdapterWriter.ConfigFile))) return null;
        PretrainedModel model = Open(folder);
        if (File.Exists(Path.Combine(folder, ModelFolder.DescriptionFile)))
        {
            ModelDescription.Read(folder).VerifyChecksum(Path.Combine(folder, ModelFolder.WeightsFile));
        }

        return model;
    }

    /// <summary>Reads the configuration and checks the weights' headers against it, without reading values or loading LibTorch.</summary>
    /// <exception cref="FileNotFoundException">The path is not a folder with a <c>config.json</c>.</exception>
    /// <exception cref="InvalidDataException">
    /// The architecture or a setting is not implemented, or a file or tensor is missing or damaged; the message names it.
    /// </exception>
    public static PretrainedModel Open(string folder)
    {
        ArgumentException.ThrowIfNullOrEmpty(folder);
        if (File.Exists(Path.Combine(LocalPath.Checked(folder), ConfigFile)))
        {
            return new PretrainedModel(Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder)));
        }

        string problem = File.Exists(folder) ? "is a file: pass the model's folder"
            : !Directory.Exists(folder) ? "does not exist: Skein loads local folders only, so download the model first"
            : File.Exists(Path.Combine(folder, AdapterWriter.ConfigFile)) ? "holds an adapter only: pass the merged or the base model"
            : Directory.Exists(Path.Combine(folder, "snapshots")) ? "is a hub cache entry: pass one of the folders in its snapshots/"
            : $"is not a Hugging Face model folder: it has no {ConfigFile}";
        throw new FileNotFoundException($"{folder} {problem}");
    }

    /// <summary>
    /// Creates the causal language model in float32 and evaluation mode. It maps token ids (int64, [n, t]) to the logits of each next
    /// token, [n, t, <see cref="Vocabulary"/>]. Pad on the right. The caller disposes it.
    /// </summary>
    /// <param name="deferWeights">Whether to leave the weights in their files as <see cref="DeferredWeights"/>.</param>
    /// <exception cref="InvalidDataException">The model is BERT, or a weight is NaN or infinite.</exception>
    public nn.Module<Tensor, Tensor> CreateLanguageModel(bool deferWeights = false) => LoadLanguageModel(WeightDtype.Float32, deferWeights);

    /// <summary>Does what <see cref="CreateLanguageModel"/> does, with weights of another dtype, which they have from the start.</summary>
    /// <param name="dtype">The dtype of the weights in memory.</param>
    /// <param name="deferWeights">Whether to leave the weights in their files as <see cref="DeferredWeights"/>.</param>
    /// <inheritdoc cref="CreateLanguageModel" path="/exception"/>
    public nn.Module<Tensor, Tensor> LoadLanguageModel(WeightDtype dtype, bool deferWeights = false) => Family != ModelFamily.Bert
        ? Create(Config.Shape, deferWeights, dtype)
        : throw new InvalidDataException($"{Folder} holds a BERT encoder, which classifies text but cannot generate it");

    /// <summary>
    /// Creates a BERT classifier in float32 and evaluation mode. It maps token ids (int64, [n, t]), padded with <see cref="PaddingToken"/>,
    /// or ids, token types and attention mask stacked as [n, 3, t], to logits [n, labels]. The caller disposes it.
    /// </summary>
    /// <param name="labels">
    /// The number of classes, 1 or more. The folder's head is kept if it has as many; the <see cref="NewModules"/> are initialized from
    /// LibTorch's generator.
    /// </param>
    /// <param name="deferWeights">Whether to leave the weights in their files as <see cref="DeferredWeights"/>.</param>
    /// <exception cref="InvalidDataException">The model is not BERT, or a weight is NaN or infinite.</exception>
    public nn.Module<Tensor, Tensor> CreateClassifier(int labels, bool deferWeights = false) => Create(ShapeFor(labels), deferWeights);

    /// <summary>Returns the names of the modules of <see cref="CreateClassifier"/> that the folder has no weights for.</summary>
    public IReadOnlyList<string> NewModules(int labels) =>
        [.. Modules(ShapeFor(labels)).Where(module => !Weights.Has(module)).Select(static module => module.Own)];

    /// <summary>Returns the plan for <see cref="TensorParallel"/>, whose number of ranks must divide the key-value heads.</summary>
    public TensorParallelPlan CreateTensorParallelPlan() => PretrainedFamily.Plan(Config.Shape);

    /// <summary>Returns the floating-point operations per token of a forward and backward pass over sequences of a length.</summary>
    public double FlopsPerToken(int context) => (Config.Shape with { Context = context }).FlopsPerToken;

    /// <summary>Reads the end-of-sequence tokens, repetition penalty and sampling settings of <c>generation_config.json</c>.</summary>
    /// <exception cref="InvalidDataException">The file has a setting that would change the text and is not implemented.</exception>
    public GenerationOptions ReadGenerationOptions() => GenerationConfig.Read(Folder, file);

    /// <summary>Throws if saving to <paramref name="folder"/> would overwrite other files. Call it before training.</summary>
    /// <exception cref="IOException">The path is a file or this model's folder, or holds more than an earlier export.</exception>
    public void CheckOutput(string folder) => ExportFolder.Check(folder, Folder);

    /// <summary>
    /// Writes a folder that <c>from_pretrained</c> loads: the weights with any LoRA adapters merged, the configuration and the tokenizer.
    /// The folder appears atomically.
    /// </summary>
    /// <param name="folder">A new or empty folder, or one that holds nothing but an earlier export.</param>
    /// <param name="model">A model that this object created. It is unchanged.</param>
    /// <param name="options">The labels and the dtype, and the gathered state of a sharded model.</param>
    /// <exception cref="ArgumentException">The model is of another architecture, or a weight does not fit the dtype.</exception>
    /// <exception cref="IOException">The folder holds other files, or cannot be written; it is unchanged.</exception>
    public void Save(string folder, nn.Module model, PretrainedSaveOptions? options = null) =>
        new ModelWriter(this, model, options ?? new()).Write(folder);

    /// <summary>
    /// Writes the LoRA adapters as a folder that <c>PeftModel.from_pretrained</c> loads onto this model, together with the tokenizer, a
    /// classifier's head and all other trainable modules. The folder appears atomically.
    /// </summary>
    /// <inheritdoc cref="Save" path="/param"/>
    /// <exception cref="ArgumentException">The model has no adapters, or is of another architecture.</exception>
    /// <exception cref="IOException">The folder holds other files, or cannot be written; it is unchanged.</exception>
    public void SaveAdapter(string folder, nn.Module model, PretrainedSaveOptions? options = null) =>
        new AdapterWriter(this, new ModelWriter(this, model, options ?? new())).Write(folder);

    /// <summary>Describes a language model that <see cref="IsUntrained"/>.</summary>
    /// <param name="name">Names it in messages.</param>
    /// <param name="config">The content of <c>config.json</c>, which it takes over.</param>
    /// <param name="files">Its <see cref="SmallFiles"/>.</param>
    internal static PretrainedModel CreateUntrained(string name, JsonObject config, Dictionary<string, byte[]> files)
    {
        config[OriginField] = OwnOrigin;
        return new(name, config, weights: null, files);
    }

    /// <summary>Returns a module without layers, through whose <see cref="SourceOf"/> weights from elsewhere can be saved.</summary>
    /// <inheritdoc cref="CreateUntrained" path="/param"/>
    internal static nn.Module CreateEmptyModule(string name, JsonObject config, Dictionary<string, byte[]> files)
    {
        var source = new PretrainedModel(name, config, weights: null, files);
        nn.Module module = nn.Identity();
        Sources.Add(module, source);
        return module;
    }

    /// <summary>
    /// Returns the model with a context of at least so many tokens, if Skein has pretrained it with plain rotary positions; otherwise this
    /// one. Pretraining uses short windows, and further training adapts the model to longer ones.
    /// </summary>
    internal PretrainedModel ExtendContext(int tokens)
    {
        if (tokens <= Context || !CanExtendContext || IsUntrained) return this;
        JsonObject config = file.Fields.DeepClone().AsObject();
        config["max_position_embeddings"] = tokens;
        return new(Folder, config, weights, smallFiles.Value);
    }

    /// <summary>Returns whether a path is a Hugging Face folder that no run of Skein has written.</summary>
    internal static bool IsFromElsewhere(string path) => IsFolder(path) && !File.Exists(Path.Combine(path, ModelFolder.DescriptionFile));

    /// <summary>Returns the pretrained model that created a module; null for any other module.</summary>
    internal static PretrainedModel? SourceOf(nn.Module module) => Sources.TryGetValue(module, out PretrainedModel? source) ? source : null;

    /// <summary>Applies <see cref="StoredWeights.RoundFrozen"/> to a module, if that has come from a folder's weights.</summary>
    internal static void RoundFrozen(nn.Module module, ScalarType type)
    {
        if (SourceOf(module) is { weights: { } stored } source) stored.RoundFrozen(module, source.Modules(source.Config.Shape), type);
    }

    /// <inheritdoc cref="PretrainedFamily.MapModules"/>
    internal IReadOnlyList<MappedModule> Modules(GptConfiguration shape) => [.. Config.Family.MapModules(shape)];

    internal GptConfiguration ShapeFor(int labels)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(labels, 1);
        return Config.Shape.Encoder is { } encoder
            ? Config.Shape with { Encoder = encoder with { Labels = labels } }
            : throw new InvalidDataException($"{Folder} holds a {ModelType} language model, but text classification needs a BERT model");
    }

    /// <summary>Creates the model with its first two blocks only, and returns the number of the others.</summary>
    internal (nn.Module<Tensor, Tensor> Model, int OmittedBlocks) CreateExcerpt(GptConfiguration shape)
    {
        GptConfiguration shortened = Shorten(shape);
        return (Create(shortened, deferWeights: false), shape.Layers - shortened.Layers);
    }

    internal TransformerMiniature CreateMiniature(GptConfiguration shape) =>
        new(shape, Shorten(shape), IsUntrained, CreateTensorParallelPlan);

    /// <summary>Returns a shape with its first two blocks only.</summary>
    private static GptConfiguration Shorten(GptConfiguration shape)
    {
        int blocks = Math.Min(2, shape.Layers);
        return shape with
        {
            Layers = blocks,
            Windows = [.. shape.Windows.Take(blocks)],
            BlockRotaries = [.. shape.BlockRotaries.Take(blocks)],
        };
    }

    internal Gpt Create(GptConfiguration shape, bool deferWeights, WeightDtype dtype = WeightDtype.Float32)
    {
        Gpt model = IsUntrained ? CreateRandom(shape, deferWeights) : new(shape with { WidensWeights = dtype == WeightDtype.AsStored });
        try
        {
            _ = SmallFiles;
            Sources.Add(model, this);
            weights?.DeferInto(model, Modules(shape), keepDtype: dtype == WeightDtype.AsStored);
            if (dtype == WeightDtype.BFloat16) DeferredWeights.Cast(model, bfloat16);
            if (!deferWeights) DeferredWeights.Load(model);
            model.eval();
            return model;
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    // With these gains, a Llama needs 10 to 20% fewer tokens for the same loss.
    private static Gpt CreateRandom(GptConfiguration shape, bool deferWeights) => LanguageModel.Build(
        shape with { IsPretrained = false, ScalesInitialWeights = true, InitialGains = (0.33, 0.04), DefersWeights = deferWeights });
}
