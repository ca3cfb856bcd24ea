using System.Text.RegularExpressions;

namespace Skein.Training;

/// <summary>Specifies how tensor parallelism shards a module.</summary>
public enum TensorParallelKind
{
    /// <summary>A column-parallel linear layer: each rank computes a slice of the outputs from the full input.</summary>
    Column,

    /// <summary>A column-parallel linear layer whose output is all-gathered; shards may be uneven.</summary>
    GatheredColumn,

    /// <summary>
    /// A row-parallel linear layer: it takes the sharded output of a <see cref="Column"/> layer and all-reduces the results.
    /// </summary>
    Row,

    /// <summary>An embedding table sharded by rows; shards may be uneven.</summary>
    Embedding,

    /// <summary>
    /// The output projection, sharded by vocabulary; shards may be uneven. The loss is computed from the sharded logits and must be the
    /// mean cross-entropy over positions.
    /// </summary>
    Head,

    /// <summary>
    /// A module whose input feeds several <see cref="Column"/> layers, like attention's query, key and value, so that the ranks communicate
    /// once for all of them.
    /// </summary>
    Region,

    /// <summary>
    /// A replicated module that treats each position independently, such as a norm or dropout. With sequence parallelism it processes this
    /// rank's slice, and its parameter gradients are summed across ranks.
    /// </summary>
    Sequence,

    /// <summary>
    /// A replicated position embedding, indexed by all positions in order. With sequence parallelism each rank looks up only its slice.
    /// </summary>
    Positions,

    /// <summary>
    /// A replicated module that each rank applies to its own attention heads, such as a query norm. Its parameter gradients are summed
    /// across ranks.
    /// </summary>
    PerHead,
}

/// <summary>Assigns a tensor-parallel sharding style to the modules whose names match a pattern. Immutable.</summary>
/// <param name="Pattern">
/// Matches a module's whole name, or a suffix that starts after a dot; <c>*</c> matches any characters except dots.
/// </param>
/// <param name="Kind">How the matching modules are sharded.</param>
public sealed record TensorParallelRule(string Pattern, TensorParallelKind Kind)
{
    /// <summary>
    /// The number of attention heads in a <see cref="TensorParallelKind.Column"/> layer's output; heads are never split across ranks.
    /// Default 1, for layers without heads.
    /// </summary>
    public int Heads { get; init; } = 1;

    /// <summary>Whether the rule is allowed to match no module.</summary>
    public bool Optional { get; init; }

    internal bool Matches(string name) => Regex.IsMatch(
        name, $@"(^|\.){Regex.Escape(Pattern).Replace(@"\*", "[^.]*", StringComparison.Ordinal)}$", RegexOptions.CultureInvariant);

    /// <inheritdoc/>
    public override string ToString() => $"{Pattern}: {Kind}";
}
