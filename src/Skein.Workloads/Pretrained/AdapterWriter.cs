using System.Text.Json.Nodes;
using Skein.Training;
using Skein.Training.Adapters;
using Skein.Training.Checkpointing;

namespace Skein.Workloads.Pretrained;

/// <summary>Writes a model's LoRA adapters, and the modules that differ from the base model as a whole, in peft's format.</summary>
/// <remarks>
/// A run keeps its adapters in <c>model/adapter</c>, or in <c>model-adapter</c> if the merged model cannot be written. The base folder may
/// move once training has begun, but a resume needs it at its original path.
/// <para>
/// For the same logits as Skein's, peft must load the base model with <c>dtype=torch.float32</c>. A classifier's folder also has
/// <c>labels.json</c>, whose fields are keyword arguments for loading the base model.
/// </para>
/// </remarks>
internal sealed class AdapterWriter
{
    /// <summary>The subfolder of a fine-tuned model with its LoRA adapters, if the run trained any.</summary>
    public const string FolderName = "adapter";

    public const string WeightsFile = "adapter_model.safetensors", ConfigFile = "adapter_config.json";

    public const string Prefix = "base_model.model.", TokenRows = "token_adapter.trainable_tokens_delta";

    private readonly PretrainedModel source;
    private readonly ModelWriter writer;
    private readonly Dictionary<string, LoraAdapter> adapters;

    // peft's modules_to_save and target_modules, by stored name. A module cannot be both, so a saved one is merged.
    private readonly MappedModule[] saved;
    private readonly IGrouping<string, MappedModule>[] targets;

    // The stored name of a trained embedding that is also the output projection. peft unties the two, so it needs both.
    private readonly string? tiedWeight;

    // peft's trainable_token_indices, with the first of the modules that share the rows.
    private readonly (MappedModule Module, long[] Tokens)? tokenRows;

    /// <exception cref="ArgumentException">The model has no adapters.</exception>
    public AdapterWriter(PretrainedModel source, ModelWriter writer)
    {
        (this.source, this.writer) = (source, writer);
        adapters = Lora.Adapters(writer.Model).ToDictionary();
        HashSet<string> trained =
            [.. writer.Model.named_parameters().Where(static entry => entry.parameter.requires_grad).Select(static entry => entry.name)];
        // peft expects a classifier's head in any case.
        HashSet<string> changed =
        [
            .. writer.Modules.Where(module => module.PeftHead is not null || !source.Weights.Has(module)
                || module.Parameters.Any(parameter => trained.Contains($"{module.Own}.{parameter}")))
                .Select(static module => module.Stored),
        ];
        bool isTied = source.Config.Shape.TiesEmbeddings;
        if (isTied) changed.Remove(MappedModule.LanguageHead);
        saved = [.. writer.Modules.Where(module => changed.Contains(module.Stored))];
        if (isTied && changed.Contains(writer.Modules[0].Stored)) tiedWeight = $"{writer.Modules[0].Stored}.weight";
        targets =
        [
            .. writer.Modules.Where(module => adapters.ContainsKey(module.Own) && !changed.Contains(module.Stored))
                .GroupBy(static module => module.Stored),
        ];
        if (TokenAdapter.Of(writer.Model).FirstOrDefault() is ({ } layer, { } rows))
        {
            tokenRows = (writer.Modules.First(module => module.Own == layer), [.. rows.Tokens]);
        }

        if (targets.Length == 0) throw new ArgumentException("the model has no LoRA adapters: save it as a whole model instead");
    }

    public void Write(string folder) => ExportFolder.Write(folder, source.Folder, staged =>
    {
        using var scope = NewDisposeScope();
        SafeTensors.Write(Path.Combine(staged, WeightsFile), Tensors());
        ModelWriter.WriteJson(Path.Combine(staged, ConfigFile), Config());
        if (writer.IsClassifier) ModelWriter.WriteJson(Path.Combine(staged, "labels.json"), writer.LabelFields());
        writer.CopyTokenizer(staged);
    });

    private IEnumerable<(string Name, Tensor Value)> Tensors()
    {
        var factors = new Dictionary<string, Tensor>();
        foreach ((string name, Tensor value) in writer.ToStored(Lora.MergedState(writer.Model, KeepingFactors()), saved))
        {
            yield return (Prefix + name, value);
            if (name == tiedWeight) yield return ($"{Prefix}{MappedModule.LanguageHead}.weight", value);
        }

        if (tokenRows is (var owner, _))
        {
            Tensor rows = factors[$"{owner.Own}.weight"] + factors[$"{owner.Own}.token_rows.Delta"];
            yield return ($"{Prefix}{owner.Stored}.{TokenRows}", writer.Convert(owner.Stored, rows));
        }

        // GPT-2 and Phi-3 fuse projections. Their adapters become one of the summed rank, whose B is block-diagonal.
        foreach (IGrouping<string, MappedModule> parts in targets)
        {
            int rank = adapters[parts.First().Own].Rank;
            Tensor down = cat([.. parts.Select(part => factors[$"{part.Own}.lora.A"])]);
            Tensor up = zeros(parts.First().StoredOutputs, down.shape[0]);
            foreach ((int index, MappedModule part) in parts.Index())
            {
                up.narrow(0, part.FirstOutput, part.Shape[0]).narrow(1, index * rank, rank).copy_(factors[$"{part.Own}.lora.B"]);
            }

            yield return ($"{Prefix}{parts.Key}.lora_A.weight", writer.Convert(parts.Key, down));
            yield return ($"{Prefix}{parts.Key}.lora_B.weight", writer.Convert(parts.Key, up));
        }

        // A sharded model's state can be enumerated only once.
        IEnumerable<(string, Tensor)> KeepingFactors()
        {
            foreach ((string name, Tensor value) in writer.State())
            {
                if (name.Split('.') is [.., "lora" or "token_rows", _]) factors[name] = value.clone();
                if (tokenRows is (var module, var ids) && name == $"{module.Own}.weight")
                {
                    factors[name] = value.index_select(0, tensor(ids));
                }

                yield return (name, value);
            }
        }
    }

    private JsonObject Config()
    {
        LoraAdapter adapter = adapters[targets[0].First().Own];
        IGrouping<string, MappedModule>[] fused = [.. targets.Where(static parts => parts.Count() > 1)];
        IEnumerable<string> whole = saved.Select(static module => module.PeftHead ?? module.Stored).Distinct();
        if (tiedWeight is not null) whole = whole.Append(MappedModule.LanguageHead);
        var config = new JsonObject
        {
            ["peft_type"] = "LORA",
            ["task_type"] = writer.IsClassifier ? "SEQ_CLS" : "CAUSAL_LM",
            ["base_model_name_or_path"] = source.Folder,
            ["r"] = adapter.Rank,
            ["lora_alpha"] = adapter.Alpha,
            ["lora_dropout"] = adapter.Dropout,
            ["bias"] = "none",
            ["fan_in_fan_out"] = source.Family == ModelFamily.Gpt2,
            ["inference_mode"] = true,
            ["target_modules"] = Names(targets.Select(static parts => parts.Key)),
            ["modules_to_save"] = saved.Length == 0 ? null : Names(whole),
            ["rank_pattern"] = Scaled(adapter.Rank),
            ["alpha_pattern"] = Scaled(adapter.Alpha),
        };
        if (tokenRows is (var owner, var tokens))
        {
            JsonArray ids = [.. tokens.Select(static id => (JsonNode)id)];
            config["trainable_token_indices"] = new JsonObject { [owner.Stored] = ids };
        }

        return config;

        static JsonArray Names(IEnumerable<string> names) => [.. names.Select(static name => (JsonNode)name)];

        JsonObject Scaled(double value) => new(fused.Select(parts => KeyValuePair.Create(parts.Key, (JsonNode?)(value * parts.Count()))));
    }
}
