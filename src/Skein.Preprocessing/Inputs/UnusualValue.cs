using System.Text.Json.Serialization;

namespace Skein.Data;

/// <summary>A way in which an input differs from everything that a model was trained on.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<UnusualKind>))]
public enum UnusualKind
{
    /// <summary>A category that is new or was rare, a text without a known word, or a sequence with an unknown letter.</summary>
    Unseen,

    /// <summary>A missing value in a column that was filled in training.</summary>
    Missing,

    /// <summary>
    /// A number, date or vector element far outside the training range, or a text far longer than the model reads. For a BERT model, any
    /// text that is truncated.
    /// </summary>
    OutOfRange,

    /// <summary>A value that may be misread: a fraction where training had percentages, or an offset from UTC where it had none.</summary>
    Notation,
}

/// <summary>An input that makes a prediction less reliable.</summary>
/// <param name="Column">The column, as the training data spelled it.</param>
/// <param name="Kind">What is unusual about the value.</param>
public sealed record UnusualValue(string Column, UnusualKind Kind);
