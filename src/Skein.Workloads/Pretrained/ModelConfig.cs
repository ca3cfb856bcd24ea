using System.Globalization;
using Skein.Workloads.Pretrained.Families;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Pretrained;

/// <summary>The architectures that <see cref="PretrainedModel"/> loads.</summary>
internal enum ModelFamily
{
    /// <summary>Llama 2 and 3, Mistral, Qwen2, Qwen3, Gemma 3, Phi-3 and SmolLM3: causal language models.</summary>
    Llama,

    /// <summary>GPT-2: a causal language model.</summary>
    Gpt2,

    /// <summary>BERT, DistilBERT and XLM-RoBERTa: encoders, used as text classifiers.</summary>
    Bert,
}

/// <summary>The meaning of a <c>config.json</c>.</summary>
/// <param name="Family">The family of its <c>model_type</c>.</param>
/// <param name="Shape">The same model as a <see cref="Gpt"/>.</param>
internal sealed record ModelConfig(PretrainedFamily Family, GptConfiguration Shape)
{
    /// <summary>The transformers class of the model with its head.</summary>
    public string Architecture => Family.Classes[0];

    /// <exception cref="InvalidDataException">A field is invalid, or would change the result and is not implemented.</exception>
    public static ModelConfig Of(SettingsFile file)
    {
        PretrainedFamily family = PretrainedFamily.All.FirstOrDefault(known => known.Type == file.Text("model_type")) ?? throw file.Invalid(
            "model_type",
            $"Skein loads only {string.Join(", ", PretrainedFamily.All.Select(static known => known.Type))}"
            + (file.Texts("architectures") is [var named, ..] ? $", not {named}" : ""));
        var config = new ModelConfig(family, family.ReadShape(file));
        if (file.Texts("architectures")?.Except(family.Classes, StringComparer.OrdinalIgnoreCase).Any() == true)
        {
            throw file.Invalid("architectures", $"of this model type Skein loads only {string.Join(", ", family.Classes)}");
        }

        if (file["quantization_config"] is not null)
        {
            throw file.Invalid("quantization_config", "Skein does not load quantized weights: use the model's fp32, fp16 or bf16 version");
        }

        if (!family.HasBuiltInCode
            && file.Section("auto_map")?.Fields.Any(static entry => entry.Key.StartsWith("AutoModel", StringComparison.Ordinal)) == true)
        {
            throw file.Invalid("auto_map", $"Skein cannot run a model's own Python code; remove the field to load it as {family.Type}");
        }

        file.Require("add_cross_attention", "false");
        file.Require("is_encoder_decoder", "false");
        file.Require("pruned_heads", "{}");
        if (family.Kind != ModelFamily.Bert) file.Require("is_causal", "true");
        try
        {
            config.Shape.Validate();
            if ((long)config.Shape.Heads * config.Shape.HeadWidth > int.MaxValue) throw new ArgumentException("'head_dim' is too large");
        }
        catch (ArgumentException error)
        {
            throw new InvalidDataException($"{file.Path}: {error.Message}", error);
        }

        return config with { Shape = config.Shape with { IsPretrained = true } };
    }

    /// <summary>Returns the number of a language model's parameters, in which tied embeddings count once.</summary>
    public long CountParameters() => Family.MapModules(Shape)
        .Where(module => module.Stored != MappedModule.LanguageHead || !Shape.TiesEmbeddings)
        .Sum(static module => module.Elements);

    /// <summary>Returns the names in <c>id2label</c> by class; empty if there are none.</summary>
    public static string[] LabelsOf(SettingsFile file) => file.Section("id2label") is not { } names ? [] :
    [
        .. Enumerable.Range(0, names.Fields.Count).Select(id => names[id.ToString(CultureInfo.InvariantCulture)]?.ToString()
            ?? throw file.Invalid("id2label", $"it must name every class, and lacks {id}")),
    ];
}
