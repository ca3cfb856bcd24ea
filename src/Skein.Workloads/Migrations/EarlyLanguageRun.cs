using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Workloads.Language;

namespace Skein.Workloads.Migrations;

/// <summary>The <c>config.json</c> of a language model's run by a release that wrote no model folder, only the weights beside it.</summary>
internal sealed record EarlyLanguageRun(string Model, LanguageOptions Language)
{
    /// <summary>Returns the description that such a run lacks; null for any other directory.</summary>
    /// <exception cref="InvalidDataException">The file is damaged.</exception>
    public static ModelDescription? Describe(string directory)
    {
        string file = Path.Combine(directory, RunFiles.Configuration);
        bool isEarly = File.Exists(file) && File.Exists(Path.Combine(directory, RunFiles.ModelWeights))
            && !File.Exists(Path.Combine(directory, RunFiles.ModelFolder, RunFiles.ModelDescription));
        if (!isEarly) return null;
        try
        {
            EarlyLanguageRun? run = JsonSerializer.Deserialize<EarlyLanguageRun>(BoundedFile.ReadAllBytes(file), ModelDescription.Json);
            return run is { Language: { Tokenizer: not null, Context: not null } }
                ? LanguageModel.Describe(run.Model, run.Language)
                : throw new JsonException("it lacks the tokenizer or the context length");
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{file} names neither a 'model_type' nor a run's language model: {error.Message}", error);
        }
    }
}
