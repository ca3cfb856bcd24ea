using System.Text.RegularExpressions;
using Skein.Training;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Pretrained.Families;

/// <summary>One <c>model_type</c> of transformers, described as a <see cref="Gpt"/>. Immutable.</summary>
/// <remarks>To add a family, write one record in this folder, and its fixture in <c>make_fixtures.py</c>.</remarks>
/// <param name="Type">The <c>model_type</c>.</param>
/// <param name="Classes">The transformers class of the model with its head, then the other classes whose folders load.</param>
/// <param name="ReadShape">Reads <c>config.json</c>. Missing fields have the defaults of transformers.</param>
/// <param name="MapModules">Lists the modules with parameters, the token embedding first. A tied output projection is included.</param>
internal sealed record PretrainedFamily(
    string Type, string[] Classes, Func<SettingsFile, GptConfiguration> ReadShape,
    Func<GptConfiguration, IEnumerable<MappedModule>> MapModules)
{
    /// <summary>The registry. The tests need a fixture for each entry.</summary>
    public static IReadOnlyList<PretrainedFamily> All { get; } =
    [
        Llama.Family, Mistral.Family, Qwen.Family2, Qwen.Family3, Gemma3.Family, Phi3.Family, SmolLM3.Family, Gpt2.Family, Bert.Family,
        DistilBert.Family, XlmRoberta.Family,
    ];

    /// <summary>The kind of model, as programs see it.</summary>
    public ModelFamily Kind { get; init; } = ModelFamily.Llama;

    /// <summary>The prefix of the weights' names, which a base model without a head omits.</summary>
    public string Prefix { get; init; } = "model.";

    /// <summary>A pattern for the stored tensors that are dropped: constant buffers, and the heads of pretraining.</summary>
    public string UnusedWeights { get; init; } = @"\.rotary_emb\.inv_freq$";

    /// <summary>True when published folders name Python code in <c>auto_map</c> that transformers has since built in.</summary>
    public bool HasBuiltInCode { get; init; }

    public bool IsUnused(string weight) => Regex.IsMatch(weight, UnusedWeights, RegexOptions.CultureInvariant);

    /// <summary>Returns the plan for tensor parallelism.</summary>
    public static TensorParallelPlan Plan(GptConfiguration shape)
    {
        List<TensorParallelRule> own =
        [
            new("attention.key", TensorParallelKind.Column) { Heads = shape.KeyValueHeads },
            new("attention.value", TensorParallelKind.Column) { Heads = shape.KeyValueHeads },
            new("attention.*Norm", TensorParallelKind.PerHead),
            new("mlp.gate", TensorParallelKind.Column),
            new("starts", TensorParallelKind.Positions),
        ];
        if (shape.IsGated) own.Add(new("mlp", TensorParallelKind.Region));
        return new([.. own.Select(static rule => rule with { Optional = true }), .. TensorParallelPlan.Transformer(shape.Heads).Rules]);
    }
}
