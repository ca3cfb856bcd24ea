namespace Skein.Data.Preprocessing;

/// <summary>When the text columns of a table get n-grams, which a linear model reads as TF-IDF.</summary>
internal enum NgramUse
{
    Never,

    /// <summary>If all inputs are text, and the target has few enough classes for a weight of each class and n-gram.</summary>
    ForTextClassifiers,

    Always,
}
