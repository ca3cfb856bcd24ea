using Skein.Training;
using Skein.Training.Adapters;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using TorchSharp.Modules;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// The LoRA adapter of an earlier run, which a new run continues on the same base model. It reads what <see cref="AdapterWriter"/> wrote.
/// </summary>
/// <remarks>The new run keeps the rank and the chat template, and refuses a changed base model.</remarks>
internal sealed class InitialAdapter
{
    private readonly string folder;
    private readonly SettingsFile config;
    private readonly Dictionary<string, SafeTensorsEntry> entries;

    private InitialAdapter(string folder, string baseFolder)
    {
        (this.folder, Base) = (folder, baseFolder);
        config = SettingsFile.Read(Path.Combine(folder, AdapterWriter.FolderName, AdapterWriter.ConfigFile));
        entries = SafeTensors.List(Path.Combine(folder, AdapterWriter.FolderName, AdapterWriter.WeightsFile))
            .ToDictionary(static entry => entry.Name);
    }

    /// <summary>The folder that the base model was in.</summary>
    public string Base { get; }

    /// <summary>Whether the base model is still there. Otherwise a run can only add new adapters to the merged weights.</summary>
    public bool HasBase => Base != folder && PretrainedModel.IsFolder(Base);

    public int Rank => config.Count("r") ?? throw config.Invalid("r", "an adapter needs a rank");

    public double Alpha => config.Positive("lora_alpha") ?? throw config.Invalid("lora_alpha", "an adapter needs one");

    /// <summary>Opens a model's adapter without loading LibTorch; null if there is none.</summary>
    /// <exception cref="InvalidDataException">Its files are damaged.</exception>
    public static InitialAdapter? Of(InitialModel? initial) =>
        initial is not null && Directory.Exists(Path.Combine(initial.Folder, AdapterWriter.FolderName))
        && FineTunedModel.BaseOf(initial.Description) is { } baseFolder
            ? new(initial.Folder, baseFolder)
            : null;

    /// <summary>Adds what this adapter trained to what the user asks for, and makes the adapters start from its values.</summary>
    /// <param name="lora">The settings, with Skein's names for the modules. No targets means only this adapter's.</param>
    /// <param name="model">The base model.</param>
    public LoraOptions Continue(LoraOptions lora, PretrainedModel model)
    {
        IReadOnlyList<MappedModule> modules = model.Modules(model.Config.Shape);
        int[] tokens =
            config.Section("trainable_token_indices") is { Fields.Count: > 0 } rows ? rows.TokenIds(rows.Fields.First().Key)! : [];
        return lora with
        {
            Targets = [.. lora.Targets, .. modules.Where(module => BlockOf(module) is not null).Select(static module => module.Own)],
            Trainable = [.. lora.Trainable, .. modules.Where(module => EntryOf(module, "weight") is not null).Select(module => module.Own)],
            TrainableTokens = [.. tokens.Union(lora.TrainableTokens)],
            Dropout = lora.Dropout > 0 ? lora.Dropout : config.Rate("lora_dropout") ?? 0,
            Initialize = network => Load(network, model),
        };
    }

    private static Tensor Matrix(SafeTensorsEntry entry) => entry.Read(0, entry.Count).view([.. entry.Shape]);

    private SafeTensorsEntry? EntryOf(MappedModule module, string tensor) =>
        entries.GetValueOrDefault($"{AdapterWriter.Prefix}{module.Stored}.{tensor}");

    /// <summary>Returns where a module's adapter starts along the stored rank; null if it has none.</summary>
    private int? BlockOf(MappedModule module)
    {
        if (EntryOf(module, "lora_B.weight") is not { } up) return null;
        if (up.Shape is not [var outputs, var columns] || outputs != module.StoredOutputs || columns % Rank != 0
            || EntryOf(module, "lora_A.weight")?.Shape.SequenceEqual([columns, module.Shape[^1]]) != true)
        {
            throw new InvalidDataException($"the adapter of {module.Stored} in {folder} does not fit the base model {Base}");
        }

        if (columns == module.Parts * Rank) return module.Part * Rank;
        // Only some parts of this fused module had adapters.
        var values = new float[module.Shape[0] * columns];
        up.ReadSingles(module.FirstOutput * columns, values);
        return Array.FindIndex(values, static value => value != 0) is >= 0 and var first ? (int)(first % columns / Rank * Rank) : null;
    }

    // Another model of the same shape may have taken the base model's place. One layer tells: its merged weight is the base's plus B A.
    private void CheckBase(MappedModule module, LoraAdapter adapter, PretrainedModel model, PretrainedModel merged)
    {
        Tensor now = WeightIn(model), then = WeightIn(merged) - (adapter.B.mm(adapter.A).to(float32, CPU) * adapter.Scale);
        // Training may have rounded the base model.
        if (((ScalarType[])[float32, bfloat16, float16]).Any(dtype => now.to(dtype).to(float32).allclose(then, 1e-4, 1e-5))) return;
        throw new InvalidDataException(
            $"the base model {Base} has changed since the adapter in {folder} was trained: restore it, "
            + $"or pass --model {ShellWord.Quote(folder)} instead of --init-from to start from the merged weights");

        Tensor WeightIn(PretrainedModel source) =>
            source.Weights.State([module]).Select(static one => one.Value.to(float32, copy: true)).First();
    }

    private void Load(nn.Module network, PretrainedModel model)
    {
        using var noGradient = no_grad();
        Dictionary<string, nn.Module> owners = network.named_modules().ToDictionary();
        Dictionary<string, LoraAdapter> adapters = Lora.Adapters(network).ToDictionary();
        Dictionary<string, TokenAdapter> tokenRows = TokenAdapter.Of(network).ToDictionary();
        var merged = PretrainedModel.Open(folder);
        bool isChecked = false;
        foreach (MappedModule module in model.Modules(model.Config.Shape))
        {
            using var scope = NewDisposeScope();
            if (adapters.TryGetValue(module.Own, out LoraAdapter? adapter) && BlockOf(module) is { } block)
            {
                adapter.A.copy_(Matrix(EntryOf(module, "lora_A.weight")!).narrow(0, block, Rank));
                Tensor up = Matrix(EntryOf(module, "lora_B.weight")!).narrow(0, module.FirstOutput, module.Shape[0]);
                adapter.B.copy_(up.narrow(1, block, Rank));
                if (!isChecked) CheckBase(module, adapter, model, merged);
                isChecked = true;
            }

            if (tokenRows.TryGetValue(module.Own, out TokenAdapter? rows) && EntryOf(module, AdapterWriter.TokenRows) is { } stored)
            {
                long width = module.Shape[1];
                for (int row = 0; row < stored.Shape[0]; row++)
                {
                    Tensor original = model.Weights.LanguageHead.Read(rows.Tokens[row] * width, width);
                    rows.Delta.select(0, row).copy_(stored.Read(row * width, width) - original);
                }
            }

            Dictionary<string, Parameter> own = owners[module.Own].named_parameters(recurse: false).ToDictionary();
            if (!own.Values.Any(static parameter => parameter.requires_grad)) continue;
            DeferredWeights.Load(owners[module.Own]);
            foreach ((string name, Tensor value) in merged.Weights.State([module]))
            {
                if (own[name[(module.Own.Length + 1)..]] is { requires_grad: true } parameter) parameter.copy_(value);
            }
        }
    }
}
