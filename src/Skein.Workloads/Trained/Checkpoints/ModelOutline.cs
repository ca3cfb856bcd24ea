using System.IO.Compression;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Trained.Checkpoints;

/// <summary>Everything but the weights that turns a checkpoint into a model folder. A job's checkpoints have it in their index.</summary>
internal sealed record ModelOutline
{
    // Every resume and every rotation reads the index.
    private const int MaxBytes = 128 << 20;

    /// <summary>Says why the checkpoints hold no whole model; null if they do.</summary>
    public string? Obstacle { get; init; }

    /// <summary>The content of <c>model.json</c>, before any calibration.</summary>
    public ModelDescription? Description { get; init; }

    /// <summary>The content of the run's <c>job.json</c>, from which an export or a retraining repeats the split.</summary>
    public string Job { get; init; } = "";

    /// <summary>The <c>config.json</c> of a Hugging Face model; null for any other.</summary>
    public JsonObject? Config { get; init; }

    /// <summary>Its <see cref="PretrainedModel.SmallFiles"/>; none with adapters, which need the base model's folder anyway.</summary>
    public Dictionary<string, byte[]> Files { get; init; } = [];

    /// <summary>The settings of the LoRA adapters; null without any.</summary>
    public AdapterOutline? Adapters { get; init; }

    /// <summary>Outlines a network in training, without its description and its job.</summary>
    public static ModelOutline Of(nn.Module model, LoraOptions? lora, bool isBFloat16)
    {
        if (RemoteEmbedding.FindAll(model) is not [])
        {
            return new() { Obstacle = "parameter servers store only parts of its embedding tables" };
        }

        PretrainedModel? source = PretrainedModel.SourceOf(model);
        if (lora is null) return new() { Config = source?.ConfigJson.Fields, Files = source?.SmallFiles.ToDictionary() ?? [] };
        return source is { IsUntrained: false }
            ? new() { Adapters = new(source.Folder, source.Context, lora, lora.TrainableTokens, isBFloat16) }
            : new() { Obstacle = "it holds only the adapters of --lora, and their base model is not a Hugging Face folder" };
    }

    /// <summary>Reads the outline of a checkpoint, which then has a <see cref="Description"/>.</summary>
    /// <exception cref="InvalidDataException">The checkpoint cannot serve as a model; the message says why.</exception>
    public static ModelOutline Read(Checkpoint checkpoint)
    {
        string packed = checkpoint.Index.ModelOutline ?? throw new InvalidDataException(
            $"{checkpoint.Name} does not describe its model, as only a network's checkpoints from skein train 0.4.0 or later do: let the "
            + "run finish, with --resume if it has stopped, and pass its directory");
        ModelOutline? outline;
        try
        {
            outline = JsonSerializer.Deserialize<ModelOutline>(Decompress(packed), ModelDescription.Line);
        }
        catch (Exception error) when (error is JsonException or FormatException or InvalidDataException)
        {
            throw new InvalidDataException($"the 'model_outline' of {checkpoint.Name} is damaged: {error.Message}", error);
        }

        return outline is { Obstacle: null, Description: not null } ? outline : throw new InvalidDataException(
            $"{checkpoint.Name} cannot be used as a model, because {outline?.Obstacle ?? "it has no description"}: let the run finish, "
            + "and pass its directory");
    }

    /// <summary>Returns the value for a checkpoint's index: JSON, compressed with gzip, in Base64.</summary>
    public string Pack()
    {
        byte[] json = JsonSerializer.SerializeToUtf8Bytes(this, ModelDescription.Line);
        if (json.Length > MaxBytes) return new ModelOutline { Obstacle = "its preprocessing is too large for every checkpoint" }.Pack();
        using var packed = new MemoryStream();
        using (var gzip = new GZipStream(packed, CompressionLevel.Optimal)) gzip.Write(json);
        return Convert.ToBase64String(packed.ToArray());
    }

    private static byte[] Decompress(string packed)
    {
        using var gzip = new GZipStream(new MemoryStream(Convert.FromBase64String(packed)), CompressionMode.Decompress);
        using var json = new MemoryStream();
        var buffer = new byte[64 << 10];
        for (int count = gzip.Read(buffer); count > 0; count = gzip.Read(buffer))
        {
            json.Write(buffer, 0, count);
            if (json.Length > MaxBytes) throw new InvalidDataException($"it has more than {MaxBytes:N0} bytes");
        }

        return json.ToArray();
    }
}

/// <summary>How a job has added LoRA adapters to a Hugging Face model.</summary>
/// <param name="Base">The folder of the base model.</param>
/// <param name="Context">The model's context length, which the job may have extended.</param>
/// <param name="Options">The adapters' settings.</param>
/// <param name="Tokens">The <see cref="LoraOptions.TrainableTokens"/>, which the settings do not serialize.</param>
/// <param name="IsBFloat16">Whether the job has rounded the base model to bfloat16.</param>
internal sealed record AdapterOutline(string Base, int Context, LoraOptions Options, IReadOnlyList<int> Tokens, bool IsBFloat16);
