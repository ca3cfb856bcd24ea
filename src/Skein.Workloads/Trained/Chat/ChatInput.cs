using Microsoft.Extensions.AI;
using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Language;

namespace Skein.Workloads.Trained.Chat;

/// <summary>Converts the options of Microsoft.Extensions.AI, and refuses by name whatever would have no effect.</summary>
/// <remarks>
/// A <c>ModelId</c> must be the name of the model's folder, and each of the <c>AdditionalProperties</c> an argument of the chat template.
/// <c>Instructions</c> become the start of the system message, and an answer ends just before the first of the <c>StopSequences</c>.
/// <c>ToolMode</c> can hide the tools or force a call. If <c>AllowMultipleToolCalls</c> is false, only the first call is kept.
/// </remarks>
internal static class ChatInput
{
    private const string Effort = "reasoning_effort";

    /// <summary>Returns the model's settings with those of a request.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    /// <exception cref="NotSupportedException">An option is not implemented.</exception>
    public static GenerationOptions ReadSettings(ChatOptions options, GenerationOptions defaults, string modelId)
    {
        if (FindUnsupported(options) is { } name)
        {
            throw new NotSupportedException($"Skein does not support ChatOptions.{name}: leave it unset");
        }

        if (options.ModelId is { } asked && asked != modelId)
        {
            throw new NotSupportedException($"ChatOptions.ModelId is '{asked}', but this client has only '{modelId}': leave it unset");
        }

        if (options.ToolMode is RequiredChatToolMode && !ChatTools.AreOffered(options))
        {
            throw new NotSupportedException("ChatOptions.ToolMode requires a call, but there are no Tools: add one, or leave it unset");
        }

        long seed = (options.Seed ?? Random.Shared.NextInt64()) & long.MaxValue;
        int? tokens = options.MaxOutputTokens > GenerationOptions.MostTokens ? GenerationOptions.MostTokens : options.MaxOutputTokens;
        // The smallest nucleus is the most likely token.
        double? topP = options.TopP == 0 ? double.Epsilon : options.TopP;
        GenerationOptions settings = defaults.Override(tokens, options.Temperature, options.TopK, topP, seed);
        settings.Validate();
        return settings;
    }

    /// <exception cref="ArgumentException">A stop sequence is empty.</exception>
    public static StopSequences ReadStops(ChatOptions options) => options.StopSequences?.Any(string.IsNullOrEmpty) == true
        ? throw new ArgumentException("ChatOptions.StopSequences has an empty text, which would end every answer at once", nameof(options))
        : new([.. options.StopSequences ?? []]);

    /// <summary>Returns the chat template's arguments: the additional properties, and the switch for reasoning.</summary>
    /// <param name="options">The request's options.</param>
    /// <param name="isRead">Returns whether the template reads an argument.</param>
    /// <param name="reasons">Whether the model can reason.</param>
    /// <exception cref="NotSupportedException">The template has no use for an option.</exception>
    public static Dictionary<string, object?> ReadArguments(ChatOptions options, Func<string, bool> isRead, bool reasons)
    {
        Dictionary<string, object?> arguments = options.Reasoning?.Effort is { } effort ? ReadEffort(effort, isRead, reasons) : [];
        foreach ((string name, object? value) in (options.AdditionalProperties ?? []).SelectMany(Unpack))
        {
            arguments[name] = isRead(name) ? ChatHistory.ToJinja(value) : throw new NotSupportedException(
                $"ChatOptions.AdditionalProperties has '{name}', which is not an argument of the model's chat template: remove it");
        }

        return arguments;

        static IEnumerable<KeyValuePair<string, object?>> Unpack(KeyValuePair<string, object?> property) =>
            property.Key == ExampleReader.TemplateArguments && ChatHistory.ToJinja(property.Value) is Dictionary<string, object?> named
                ? named
                : new[] { property };
    }

    private static Dictionary<string, object?> ReadEffort(ReasoningEffort effort, Func<string, bool> isRead, bool reasons)
    {
        bool isWanted = effort != ReasoningEffort.None;
        Dictionary<string, object?> arguments = [];
        if (isRead(ReasoningTags.Switch)) arguments[ReasoningTags.Switch] = isWanted;
        if (isWanted && isRead(Effort))
        {
            arguments[Effort] = effort == ReasoningEffort.ExtraHigh ? "high" : effort.ToString().ToLowerInvariant();
        }

        return arguments.Count > 0 || isWanted == reasons ? arguments : throw new NotSupportedException(
            $"ChatOptions.Reasoning has the effort {effort}, but the model's chat template has no '{ReasoningTags.Switch}' to turn "
            + $"reasoning {(isWanted ? "on" : "off")}: leave it unset");
    }

#pragma warning disable MEAI001 // Experimental options must be refused like the others.
    private static string? FindUnsupported(ChatOptions options) => options switch
    {
        { ConversationId: not null } => nameof(options.ConversationId),
        { FrequencyPenalty: not (null or 0) } => nameof(options.FrequencyPenalty),
        { PresencePenalty: not (null or 0) } => nameof(options.PresencePenalty),
        { AllowBackgroundResponses: true } => nameof(options.AllowBackgroundResponses),
        { ContinuationToken: not null } => nameof(options.ContinuationToken),
        { RawRepresentationFactory: not null } => nameof(options.RawRepresentationFactory),
        _ => null,
    };
#pragma warning restore MEAI001
}
