using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Preprocessing.Inputs;
using Tokenizer = Tokenizers.HuggingFace.Tokenizer.Tokenizer;

namespace Skein.Edge.Runtime;

/// <summary>The <c>tokenizer.json</c> in an exported BERT model's metadata, run by the library that training uses. Thread-safe.</summary>
/// <remarks>
/// The library exists for Linux, Windows and macOS on x64 and arm64. On Linux, .NET needs OpenSSL to verify the tokenizer's checksum.
/// </remarks>
internal sealed class EmbeddedTokenizer : IDisposable
{
    /// <summary>The metadata key.</summary>
    public const string Key = "skein.tokenizer";

    private readonly string modelName;
    private readonly Tokenizer native;

    private EmbeddedTokenizer(string modelName, Tokenizer native, int context)
    {
        this.modelName = modelName;
        this.native = native;
        Input = new(Encode, context);
    }

    public BertInput Input { get; }

    /// <summary>Loads a model's tokenizer; null if the file has none.</summary>
    /// <exception cref="InvalidDataException">The tokenizer is not the one that the model was trained with.</exception>
    /// <exception cref="IOException">The temporary folder cannot be written.</exception>
    public static EmbeddedTokenizer? Load(OnnxModel model)
    {
        if (!model.Metadata.TryGetValue(Key, out string? json)) return null;
        (int context, string? checksum) = model.ReadMetadata(OnnxModel.DescriptionKey, ReadSettings);
        // The library aborts the process on some malformed tokenizers. Training has checked the one with this checksum.
        if (Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(json))) != checksum)
        {
            throw new InvalidDataException($"the metadata '{Key}' of {model.Name} is damaged or belongs to another model: export it again");
        }

        JsonObject content = JsonNode.Parse(json.TrimStart('\uFEFF'))!.AsObject();
        return new(model.Name, TokenizerJson.Load(content, static path => Tokenizer.FromFile(path)), context);
    }

    public void Dispose() => native.Dispose();

    private static (int Context, string? Checksum) ReadSettings(JsonNode? description)
    {
        JsonNode? preprocessing = description?["preprocessing"];
        int context = (int?)preprocessing?["context"] ?? 0;
        if (context < 2) throw new JsonException("its 'context' is not 2 or more");
        return (context, (string?)preprocessing?["tokenizer_sha256"]);
    }

    private int[] Encode(string text)
    {
        try
        {
            return [.. native.Encode(text, true).First().Ids.Select(static id => (int)id)];
        }
        catch (Exception error) when (error.GetType().Assembly == typeof(Tokenizer).Assembly)
        {
            throw new InvalidDataException($"the tokenizer of {modelName} fails on this text: {error.Message}", error);
        }
    }
}
