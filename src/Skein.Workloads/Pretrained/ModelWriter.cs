using System.Globalization;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Files;
using Skein.Core.Memory;
using Skein.Training;
using Skein.Training.Adapters;
using Skein.Training.Checkpointing;
using TorchSharp;

namespace Skein.Workloads.Pretrained;

/// <summary>Writes a model under the names and in the layout of transformers. Weights above 5 GB are sharded.</summary>
internal sealed class ModelWriter
{
    private const long LargestShard = 5_000_000_000, LargeTensor = 1 << 20;

    private static readonly JsonSerializerOptions Indented = new() { WriteIndented = true };

    private readonly PretrainedModel source;
    private readonly PretrainedSaveOptions options;
    private readonly IReadOnlyList<string> labels;

    /// <exception cref="ArgumentException">The dtype is not supported, or a classifier's labels are unknown or not distinct.</exception>
    public ModelWriter(PretrainedModel source, nn.Module model, PretrainedSaveOptions options)
    {
        ArgumentNullException.ThrowIfNull(model);
        (this.source, Model, this.options) = (source, model, options);
        DtypeName = options.Dtype is ScalarType.Float32 or ScalarType.Float16 or ScalarType.BFloat16
            ? options.Dtype.ToString().ToLowerInvariant()
            : throw new ArgumentException($"cannot save as {options.Dtype}: choose Float32, Float16 or BFloat16");
        labels = options.Labels ?? source.Labels;
        if (IsClassifier && (labels.Count == 0 || labels.Distinct().Count() < labels.Count))
        {
            throw new ArgumentException($"a classifier needs distinct labels: set {nameof(PretrainedSaveOptions)}.Labels");
        }

        Modules = source.Modules(IsClassifier ? source.ShapeFor(labels.Count) : source.Config.Shape);
    }

    public nn.Module Model { get; }

    public IReadOnlyList<MappedModule> Modules { get; }

    public bool IsClassifier => source.Family == ModelFamily.Bert;

    private string DtypeName { get; }

    private MappedModule[] Untied =>
        [.. Modules.Where(module => module.Stored != MappedModule.LanguageHead || !source.Config.Shape.TiesEmbeddings)];

    /// <summary>Writes the merged model, and lets <paramref name="amend"/> change the folder before it appears.</summary>
    public void Write(string folder, Action<string>? amend = null) => ExportFolder.Write(folder, source.Folder, staged =>
    {
        IEnumerable<(string, Tensor)> tensors = Tensors();
        long bytes = Untied.Sum(static module => module.Elements) * options.Dtype.ElementSize();
        if (bytes > LargestShard) SafeTensors.WriteSharded(staged, tensors, LargestShard);
        else SafeTensors.Write(Path.Combine(staged, ModelFolder.WeightsFile), tensors);
        WriteSettings(staged);
        amend?.Invoke(staged);
    });

    /// <summary>Enumerates the merged weights as the file has them. Each is valid until the next.</summary>
    public IEnumerable<(string Name, Tensor Value)> Tensors() => ToStored(Lora.MergedState(Model, State()), Untied);

    /// <summary>Writes the configuration and the tokenizer.</summary>
    public void WriteSettings(string staged)
    {
        WriteJson(Path.Combine(staged, PretrainedModel.ConfigFile), Config());
        if (!IsClassifier) Copy(GenerationConfig.Name, staged);
        CopyTokenizer(staged);
    }

    /// <summary>Enumerates the model's state in float32, so that merging does not round. Each tensor is valid until the next.</summary>
    public IEnumerable<(string Name, Tensor Value)> State()
    {
        if (options.State is null) DeferredWeights.Load(Model);
        IEnumerable<(string, Tensor)> state = options.State ?? Model.state_dict().Select(static entry => (entry.Key, entry.Value));
        foreach ((string name, Tensor value) in RoundedBase.Restore(Model, state))
        {
            // Freed blocks of other sizes would otherwise stay resident, until the save has doubled the process.
            if (value.numel() >= LargeTensor) NativePages.TrimHeap();
            using Tensor detached = value.detach();
            using Tensor single = detached.to(float32, CPU);
            yield return (name, single);
        }
    }

    /// <summary>Converts the parameters of some modules to the names, layout and dtype of the file. Each is valid until the next.</summary>
    /// <exception cref="ArgumentException">The state does not fit the configuration, or has a value that the dtype cannot hold.</exception>
    public IEnumerable<(string Name, Tensor Value)> ToStored(IEnumerable<(string Name, Tensor Value)> state, MappedModule[] modules)
    {
        Dictionary<string, (MappedModule Module, string Parameter)> missing = ByName(modules), known = ByName(Modules);
        var fused = new Dictionary<string, Tensor?[]>();
        foreach ((string name, Tensor value) in state)
        {
            if (!known.TryGetValue(name, out (MappedModule Module, string Parameter) place)) throw Mismatch($"it has {name}");
            if (!missing.Remove(name)) continue;
            (MappedModule module, string parameter) = place;
            long[] shape = module.OwnShape(parameter);
            if (!value.shape.SequenceEqual(shape))
            {
                throw Mismatch($"{name} has shape [{string.Join(", ", value.shape)}] instead of [{string.Join(", ", shape)}]");
            }

            string stored = $"{module.Stored}.{parameter}";
            if (!fused.TryGetValue(stored, out Tensor?[]? parts)) fused[stored] = parts = new Tensor?[module.Parts];
            parts[module.Part] = Convert(name, value, copy: parts.Length > 1);
            if (parts.Any(static part => part is null)) continue;
            using Tensor whole = parts.Length == 1 ? parts[0]!.alias() : cat(parts!);
            using Tensor laidOut = module.IsTransposed ? whole.t() : whole.alias();
            foreach (Tensor? part in parts) part!.Dispose();
            yield return (stored, laidOut);
        }

        if (missing.Count > 0) throw Mismatch($"it lacks {missing.Keys.First()}");
    }

    /// <summary>Returns a tensor in the file's dtype. Without <paramref name="copy"/>, it may share the tensor's memory.</summary>
    /// <exception cref="ArgumentException">A value is NaN or infinite in that dtype.</exception>
    public Tensor Convert(string name, Tensor value, bool copy = false)
    {
        using var scope = NewDisposeScope();
        Tensor converted = value.alias().to(options.Dtype, copy);
        return StoredWeights.IsFinite(converted)
            ? converted.MoveToOuterDisposeScope()
            : throw new ArgumentException(
                $"{name} has NaN or infinite values in {DtypeName}: training diverged, the dtype is too narrow, or the model is sharded");
    }

    /// <summary>Returns <c>id2label</c> and <c>label2id</c>.</summary>
    public JsonObject LabelFields() => new()
    {
        ["id2label"] = new JsonObject(labels.Select(static (label, id) =>
            KeyValuePair.Create(id.ToString(CultureInfo.InvariantCulture), (JsonNode?)label))),
        ["label2id"] = new JsonObject(labels.Select(static (label, id) => KeyValuePair.Create(label, (JsonNode?)id))),
    };

    /// <summary>Copies the tokenizer's files.</summary>
    public void CopyTokenizer(string staged)
    {
        foreach (string name in PretrainedTokenizer.Files) Copy(name, staged);
        string converted = Path.Combine(staged, TokenizerFile.Name), original = Path.Combine(staged, Llama2cTokenizer.Name);
        if (File.Exists(converted) || !File.Exists(original)) return;
        DurableFile.Write(converted, file => file.Write(Llama2cTokenizer.Convert(original)));
        WriteJson(Path.Combine(staged, PretrainedTokenizer.ConfigFile), Llama2cTokenizer.Config());
    }

    public static void WriteJson(string path, JsonObject content) =>
        DurableFile.Write(path, file => JsonSerializer.Serialize(file, content, Indented));

    private static Dictionary<string, (MappedModule, string)> ByName(IEnumerable<MappedModule> modules) =>
        modules.SelectMany(static module => module.Parameters, static (module, parameter) => (module, parameter))
            .ToDictionary(static entry => $"{entry.module.Own}.{entry.parameter}");

    private JsonObject Config()
    {
        JsonObject config = source.ConfigJson.Fields.DeepClone().AsObject();
        config["architectures"] = new JsonArray(source.Config.Architecture);
        // from_pretrained casts the weights to this dtype, so the base model's would round the update away.
        config["dtype"] = DtypeName;
        config["torch_dtype"] = DtypeName;
        config.Remove("_name_or_path");
        if (source.Config.Family.HasBuiltInCode) config.Remove("auto_map");
        if (!IsClassifier || options.Labels is null) return config;
        foreach (string stale in (string[])["num_labels", "_num_labels", "problem_type"]) config.Remove(stale);
        foreach ((string name, JsonNode? value) in LabelFields()) config[name] = value!.DeepClone();
        return config;
    }

    private void Copy(string name, string staged)
    {
        if (!source.SmallFiles.TryGetValue(name, out byte[]? content)) return;
        DurableFile.Write(Path.Combine(staged, name), file => file.Write(content));
    }

    private ArgumentException Mismatch(string problem) => new($"the model does not match {source.Folder} or the labels: {problem}");
}
