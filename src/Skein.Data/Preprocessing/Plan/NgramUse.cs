using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Plan;

/// <summary>When the text columns of a table get n-grams, which a model reads as TF-IDF.</summary>
/// <remarks>
/// The default is a network that reads words if there is a sequence column, very many classes, pipeline or tensor parallelism, or an option
/// that needs layers, such as <c>--sparsity</c>. For text alone that network has no hidden layer, so tensor parallelism refuses it. A
/// federation reads words too, with a note, unless it starts from a TF-IDF model.
/// </remarks>
internal enum NgramUse
{
    Never,

    /// <summary>If all inputs are text, and the target has few enough classes for a weight of each class and n-gram.</summary>
    ForTextClassifiers,

    Always,

    /// <summary>The <see cref="TextProbeStage"/> chooses among <see cref="Never"/> and the next three.</summary>
    Probed,

    /// <summary>Always. Beside other columns, a text gets a <see cref="LeadingTextEncoder"/>.</summary>
    Leading,

    /// <summary>The same, with <see cref="LeadingTextEncoder.HasProducts"/>.</summary>
    Multiplied,

    /// <summary>Always, with an <see cref="EmbeddedTextEncoder"/>.</summary>
    Embedded,
}
