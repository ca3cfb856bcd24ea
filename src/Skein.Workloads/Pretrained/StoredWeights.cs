using Skein.Training;
using Skein.Training.Adapters;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained.Families;
using TorchSharp.Modules;

namespace Skein.Workloads.Pretrained;

/// <summary>The tensors of a Hugging Face folder, checked against its configuration from the headers alone.</summary>
internal sealed class StoredWeights
{
    private const int MaxListed = 5;
    private const long ComparedAtOnce = 1 << 20;
    private const string HeadWeight = $"{MappedModule.LanguageHead}.weight";

    // By their names in the transformers model with a head.
    private readonly Dictionary<string, SafeTensorsEntry> entries = [];
    private readonly string folder;
    private readonly ModelConfig config;
    private readonly string embedding;

    /// <exception cref="InvalidDataException">The files are missing or damaged, or a name, shape or dtype does not fit.</exception>
    public StoredWeights(string folder, ModelConfig config)
    {
        (this.folder, this.config) = (folder, config);
        var problems = new List<string>();
        PretrainedFamily family = config.Family;
        MappedModule[] modules = [.. family.MapModules(config.Shape)];
        HashSet<string> roots = [.. modules.Select(static module => module.Stored.Split('.')[0])];
        foreach (SafeTensorsEntry entry in List(folder).Where(entry => !family.IsUnused(entry.Name)))
        {
            string name = StandardName(entry.Name, roots);
            if (!family.IsUnused(name) && !entries.TryAdd(name, entry)) problems.Add($"they hold {name} under two names");
        }

        SafeTensorsEntry? classifier = entries.GetValueOrDefault($"{modules[^1].Stored}.weight");
        if (config.Shape.Encoder is { } encoder && classifier?.Shape is [> 0 and var rows, _])
        {
            Labels = (int)Math.Min(rows, int.MaxValue);
            modules = [.. family.MapModules(config.Shape with { Encoder = encoder with { Labels = Labels } })];
        }

        embedding = $"{modules[0].Stored}.weight";
        // A tied weight is stored under either name or both.
        if (config.Shape.TiesEmbeddings && (entries.GetValueOrDefault(embedding) ?? entries.GetValueOrDefault(HeadWeight)) is { } tied)
        {
            entries.TryAdd(embedding, tied);
            entries.TryAdd(HeadWeight, tied);
        }

        problems.AddRange(Compare(modules));
        if (problems.Count == 0) return;
        string more = problems.Count > MaxListed ? $"; and {problems.Count - MaxListed} more" : "";
        throw new InvalidDataException(
            $"the weights in {folder} do not match its config.json: {string.Join("; ", problems.Take(MaxListed))}{more}");
    }

    /// <summary>The number of outputs of the stored classifier; 0 if there is none.</summary>
    public int Labels { get; }

    /// <summary>A language model's output projection, [vocabulary, width].</summary>
    public SafeTensorsEntry LanguageHead => entries[HeadWeight];

    /// <summary>The files that hold the weights.</summary>
    public IEnumerable<string> Files => entries.Values.Select(static entry => entry.File).Distinct().Order(StringComparer.Ordinal);

    /// <summary>Returns whether the folder has a module's weights. Only an encoder's pooler and classifier can be missing.</summary>
    public bool Has(MappedModule module) =>
        entries.GetValueOrDefault($"{module.Stored}.weight")?.Shape.SequenceEqual(module.StoredShape("weight")) == true;

    /// <summary>Returns the dtype of a module that the folder has: float32 if its weight and bias differ.</summary>
    public ScalarType DtypeOf(MappedModule module) =>
        module.Parameters.Select(name => entries[$"{module.Stored}.{name}"].Type).Distinct().ToArray() is [var only] ? only : float32;

    /// <summary>Makes the stored tensors the <see cref="DeferredWeights"/> of a new model.</summary>
    /// <param name="model">The model, in float32.</param>
    /// <param name="modules">Its modules.</param>
    /// <param name="keepDtype">Whether its embeddings and linear layers get the dtype of the file.</param>
    /// <exception cref="InvalidDataException">Tied weights are stored with different values.</exception>
    public void DeferInto(nn.Module model, IReadOnlyList<MappedModule> modules, bool keepDtype)
    {
        CheckTied();
        Dictionary<string, nn.Module> owners = model.named_modules().ToDictionary();
        foreach (MappedModule module in modules.Where(Has))
        {
            foreach ((string name, Parameter parameter) in owners[module.Own].named_parameters())
            {
                SafeTensorsEntry entry = entries[$"{module.Stored}.{name}"];
                DeferredWeights.Defer(parameter, (start, count) => Read(module, entry, start, count));
            }

            if (keepDtype && module.Shape.Length == 2) DeferredWeights.Cast(owners[module.Own], DtypeOf(module));
        }
    }

    /// <summary>Gives the hidden matrices that are frozen and still deferred another type, as a <see cref="RoundedBase"/>.</summary>
    public void RoundFrozen(nn.Module model, IReadOnlyList<MappedModule> modules, ScalarType type)
    {
        Dictionary<string, Parameter> parameters = model.named_parameters().ToDictionary();
        foreach (MappedModule module in modules.Where(static module => module.IsHiddenMatrix))
        {
            string name = $"{module.Own}.weight";
            Parameter weight = parameters[name];
            // A weight that has been loaded may have other values than the file.
            if (weight.requires_grad || weight.dtype == type || !DeferredWeights.IsDeferred(weight)) continue;
            SafeTensorsEntry entry = entries[$"{module.Stored}.weight"];
            RoundedBase.Round(model, name, weight, type, (start, count) => Read(module, entry, start, count));
        }
    }

    /// <summary>Enumerates the stored parameters under Skein's names. Each is valid until the next.</summary>
    /// <exception cref="InvalidDataException">Tied weights are stored with different values, or a value is NaN or infinite.</exception>
    public IEnumerable<(string Name, Tensor Value)> State(IReadOnlyList<MappedModule> modules)
    {
        CheckTied();
        foreach (MappedModule module in modules)
        {
            foreach (string name in module.Parameters)
            {
                SafeTensorsEntry entry = entries[$"{module.Stored}.{name}"];
                using Tensor flat = Read(module, entry, 0, entry.Count / module.StoredOutputs * module.Shape[0]);
                using Tensor value = flat.view(module.OwnShape(name));
                yield return ($"{module.Own}.{name}", value);
            }
        }
    }

    /// <summary>Returns whether no element is NaN or infinite, in one pass without a temporary.</summary>
    public static bool IsFinite(Tensor values)
    {
        using var scope = NewDisposeScope();
        // NaN propagates through both.
        (Tensor min, Tensor max) = values.aminmax();
        return double.IsFinite(min.to(float64).item<double>() + max.to(float64).item<double>());
    }

    private void CheckTied()
    {
        if (!config.Shape.TiesEmbeddings || AreEqual(entries[embedding], entries[HeadWeight])) return;
        throw new InvalidDataException(
            $"{HeadWeight} differs from {embedding} in {folder}, but its config.json ties them: set 'tie_word_embeddings' to false");
    }

    private static IReadOnlyList<SafeTensorsEntry> List(string folder)
    {
        try
        {
            return SafeTensors.List(folder);
        }
        catch (FileNotFoundException error)
        {
            string? pickled = Directory.EnumerateFiles(folder, "pytorch_model*.bin").Select(Path.GetFileName).Min();
            throw new InvalidDataException(
                pickled is null
                    ? $"{error.Message}; to train from random weights, pass --model {Path.Combine(folder, PretrainedModel.ConfigFile)}"
                    : $"{folder} has its weights only as {pickled}, but Skein needs model.safetensors: download that file, or load the "
                        + "model with transformers and call save_pretrained",
                error);
        }
    }

    // A range of the parameter as the Gpt has it.
    private static Tensor Read(MappedModule module, SafeTensorsEntry entry, long start, long count)
    {
        using var scope = NewDisposeScope();
        Tensor values = module.IsTransposed && entry.Shape.Count == 2
            ? entry.Read(0, entry.Count).view([.. entry.Shape]).narrow(1, module.FirstOutput, module.Shape[0]).t().reshape(-1)
                .narrow(0, start, count)
            : entry.Read((entry.Count / module.StoredOutputs * module.FirstOutput) + start, count);
        return IsFinite(values)
            ? values.MoveToOuterDisposeScope()
            : throw new InvalidDataException($"{entry.File} has NaN or infinite values in {entry.Name}: the file is damaged");
    }

    private static bool AreEqual(SafeTensorsEntry first, SafeTensorsEntry second)
    {
        for (long start = 0; first != second && start < first.Count; start += ComparedAtOnce)
        {
            using var scope = NewDisposeScope();
            long count = Math.Min(ComparedAtOnce, first.Count - start);
            if (!first.Read(start, count).eq(second.Read(start, count)).all().item<bool>()) return false;
        }

        return true;
    }

    private IEnumerable<string> Compare(IReadOnlyList<MappedModule> modules)
    {
        HashSet<string> unexpected = [.. entries.Keys];
        foreach (MappedModule module in modules.Where(static module => module.Part == 0))
        {
            if (module.IsHead && !module.Parameters.Any(parameter => entries.ContainsKey($"{module.Stored}.{parameter}"))) continue;
            foreach (string parameter in module.Parameters)
            {
                string name = $"{module.Stored}.{parameter}";
                long[] shape = module.StoredShape(parameter);
                unexpected.Remove(name);
                if (!entries.TryGetValue(name, out SafeTensorsEntry? entry))
                {
                    yield return $"they lack {name}";
                }
                else if (!entry.Shape.SequenceEqual(shape))
                {
                    yield return $"{entry.Name} has shape [{string.Join(", ", entry.Shape)}] instead of [{string.Join(", ", shape)}]";
                }
                else if (entry.Type is not (ScalarType.Float32 or ScalarType.Float16 or ScalarType.BFloat16))
                {
                    yield return $"{entry.Name} is {entry.Type} instead of fp32, fp16 or bf16";
                }
            }
        }

        foreach (string name in unexpected) yield return $"they hold {entries[name].Name}, which {config.Architecture} does not have";
    }

    // Base models omit the prefix, and early BERT checkpoints have TensorFlow's names for a norm's parameters.
    private string StandardName(string name, HashSet<string> roots)
    {
        if (!roots.Contains(name.Split('.')[0])) name = config.Family.Prefix + name;
        return name.Replace("LayerNorm.gamma", "LayerNorm.weight", StringComparison.Ordinal)
            .Replace("LayerNorm.beta", "LayerNorm.bias", StringComparison.Ordinal);
    }
}
