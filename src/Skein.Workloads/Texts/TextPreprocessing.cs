using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.Texts;

/// <summary>How a row becomes a BERT classifier's input, as <c>model.json</c> records it. Immutable.</summary>
/// <param name="Column">The text column.</param>
/// <param name="Context">The most tokens of a text with the special ones, 2 or more. Longer texts are truncated.</param>
/// <param name="TokenizerSha256">The checksum of the model's <c>tokenizer.json</c>.</param>
internal sealed record TextPreprocessing(string Column, int Context, string TokenizerSha256)
{
    /// <summary>The <c>kind</c> of this preprocessing in <c>model.json</c>.</summary>
    public const string Kind = "text";

    /// <summary>How the training data was read; null if that is unknown.</summary>
    internal TableReading? Reading { get; init; }

    /// <summary>Reads the preprocessing of a model.</summary>
    /// <exception cref="InvalidDataException">The model is no text classifier, or a field is missing or out of range.</exception>
    public static TextPreprocessing Of(ModelDescription description)
    {
        TextPreprocessing found = ModelDescription.ReadPart<TextPreprocessing>(
            description.Preprocessing, $"{ModelFolder.DescriptionFile} has no valid text preprocessing",
            static text => text.Context >= 2, "its 'context' is not 2 or more");
        return found with { Reading = TableReading.Of(description.Preprocessing) };
    }

    internal JsonObject ToJson()
    {
        JsonObject fields = JsonSerializer.SerializeToNode(this, ModelDescription.Json)!.AsObject();
        fields.Insert(0, "kind", Kind);
        if (Reading is not null) fields[TableReading.Field] = Reading.ToJson();
        return fields;
    }
}
