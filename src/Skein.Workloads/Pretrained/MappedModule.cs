using Skein.Workloads.Transformers;

namespace Skein.Workloads.Pretrained;

/// <summary>A module of a <see cref="Gpt"/> and its counterpart in transformers.</summary>
/// <param name="Own">Its name in the <see cref="Gpt"/>.</param>
/// <param name="Stored">Its name in the transformers model with a head.</param>
/// <param name="Shape">The shape of its weight in the <see cref="Gpt"/>.</param>
/// <param name="HasBias">Whether it has a bias, as long as the weight's first dimension.</param>
internal sealed record MappedModule(string Own, string Stored, long[] Shape, bool HasBias)
{
    /// <summary>The name of a language model's output projection in transformers.</summary>
    public const string LanguageHead = "lm_head";

    /// <summary>True for GPT-2's <c>Conv1D</c>, which stores a linear layer's weight as [inputs, outputs].</summary>
    public bool IsTransposed { get; init; }

    /// <summary>The number of modules whose outputs the stored one concatenates: 3 for GPT-2's query, key and value.</summary>
    public int Parts { get; init; } = 1;

    /// <summary>This module's place among them.</summary>
    public int Part { get; init; }

    /// <summary>The first of its outputs among those of the stored module.</summary>
    public long FirstOutput { get; init; }

    /// <summary>The number of outputs of the stored module.</summary>
    public long StoredOutputs { get => Parts > 1 ? field : Shape[0]; init; }

    /// <summary>True for an encoder's last two layers, which a folder may lack.</summary>
    public bool IsHead => Own.Split('.')[^1] is "pooler" or "classifier";

    /// <summary>True for a linear layer of a block.</summary>
    public bool IsHiddenMatrix =>
        Shape.Length == 2 && (Own.Contains(".attention.", StringComparison.Ordinal) || Own.Contains(".mlp.", StringComparison.Ordinal));

    /// <summary>The module around this one, or this one, that peft takes for a classifier's head and always saves; or null.</summary>
    public string? PeftHead => Stored.Split('.')[0] is var root && root.EndsWith("classifier", StringComparison.Ordinal) ? root : null;

    /// <summary>The number of its parameters' elements.</summary>
    public long Elements => Shape.Aggregate(static (a, b) => a * b) + (HasBias ? Shape[0] : 0);

    /// <summary>The names of its parameters within the module.</summary>
    public string[] Parameters => HasBias ? ["weight", "bias"] : ["weight"];

    /// <summary>Returns the shape of <c>weight</c> or <c>bias</c> in the <see cref="Gpt"/>.</summary>
    public long[] OwnShape(string parameter) => parameter == "bias" ? Shape[..1] : Shape;

    /// <summary>Returns the shape of <c>weight</c> or <c>bias</c> in the file.</summary>
    public long[] StoredShape(string parameter) =>
        parameter == "bias" ? [StoredOutputs] : IsTransposed ? [Shape[1], StoredOutputs] : [StoredOutputs, .. Shape[1..]];

    /// <summary>Returns a module of the same shape and parents, with other last parts of its names.</summary>
    public MappedModule Sibling(string own, string stored) =>
        this with { Own = Own[..(Own.LastIndexOf('.') + 1)] + own, Stored = Stored[..(Stored.LastIndexOf('.') + 1)] + stored };

    /// <summary>Makes the modules that have the same stored name its parts, in their order.</summary>
    public static IEnumerable<MappedModule> Fuse(IEnumerable<MappedModule> modules) =>
        modules.GroupBy(static module => module.Stored).SelectMany(static parts => parts.Select((module, index) => module with
        {
            Parts = parts.Count(),
            Part = index,
            FirstOutput = parts.Take(index).Sum(static earlier => earlier.Shape[0]),
            StoredOutputs = parts.Sum(static part => part.Shape[0]),
        }));
}
