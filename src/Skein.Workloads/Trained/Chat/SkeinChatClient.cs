using System.Runtime.CompilerServices;
using Microsoft.Extensions.AI;
using Microsoft.Extensions.Logging;
using Skein.Workloads.Language;
using Skein.Workloads.Trained.Chat;
using Skein.Workloads.Trained.Language;

namespace Skein.Workloads;

/// <summary>
/// A language model as an <see cref="IChatClient"/> of Microsoft.Extensions.AI, in this process. Thread-safe: up to 16 requests share
/// each pass over the weights, and further ones wait in their order of arrival.
/// </summary>
/// <remarks>
/// Of the <see cref="ChatOptions"/>, it uses <c>Instructions</c>, <c>MaxOutputTokens</c>, <c>Temperature</c>, <c>TopK</c>, <c>TopP</c>,
/// <c>Seed</c> and <c>StopSequences</c>. Their defaults are those of <c>skein generate</c>, but each request without a seed draws its
/// own. It returns calls of the <c>Tools</c>, keeps the answer within a JSON <c>ResponseFormat</c>, and passes <c>Reasoning</c> and
/// <c>AdditionalProperties</c> to the chat template.
/// Any other option that asks for something causes a <see cref="NotSupportedException"/> that names it.
/// </remarks>
public sealed class SkeinChatClient : IChatClient
{
    private readonly LanguageModelFolder folder;
    private readonly ChatProtocol protocol;
    private readonly ChatScheduler scheduler;
    private readonly ContextNotice droppedContext;
    private readonly string modelId;

    internal SkeinChatClient(LanguageModelFolder folder, Device? device)
    {
        this.folder = folder;
        protocol = new(folder);
        droppedContext = new(folder.Context);
        modelId = Path.GetFileName(Path.TrimEndingDirectorySeparator(Path.GetFullPath(folder.Path)));
        scheduler = new(folder.Load(device ?? CPU), folder.Context);
    }

    /// <summary>Facts that affect the answers, such as unused settings or a fine-tune that kept its base; usually empty.</summary>
    public IReadOnlyList<Notice> Notices => folder.Notices;

    /// <summary>
    /// Receives a warning when a text first outgrows the context of a base model, which then continues without the text's start. Null
    /// writes it to standard error. <c>AddSkeinChatClient</c> sets the application's logger.
    /// </summary>
    public ILogger? Logger { get; set; }

    /// <summary>Loads a fine-tuned, pretrained or built-in language model. Its id is the name of its folder.</summary>
    /// <param name="path">A run directory, its <c>model</c> folder, or a Hugging Face folder.</param>
    /// <param name="device">The device of the network; null for the CPU.</param>
    /// <returns>The caller disposes it.</returns>
    /// <exception cref="FileNotFoundException">There is no model; the message says why.</exception>
    /// <exception cref="InvalidDataException">The model is damaged, or is no language model.</exception>
    public static SkeinChatClient Load(string path, Device? device = null)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        return new(LanguageModelFolder.Open(path), device);
    }

    /// <summary>Returns the whole answer, with its finish reason and its numbers of tokens.</summary>
    /// <inheritdoc cref="GetStreamingResponseAsync"/>
    public Task<ChatResponse> GetResponseAsync(
        IEnumerable<ChatMessage> messages, ChatOptions? options = null, CancellationToken cancellationToken = default) =>
        GetStreamingResponseAsync(messages, options, cancellationToken).ToChatResponseAsync(cancellationToken);

    /// <summary>
    /// Streams the answer. No update ends inside a character, or holds a part of a stop sequence. The last update has the finish reason
    /// and a <see cref="UsageContent"/>. Generation stops when the enumeration does. Reasoning comes first, as
    /// <see cref="TextReasoningContent"/>, and each tool call comes whole, after the text.
    /// </summary>
    /// <param name="messages">
    /// The conversation, which is wrapped in the model's chat template. A model that has none, or was fine-tuned on plain prompts and
    /// completions, continues a single user message as it is.
    /// </param>
    /// <param name="options">Null for the model's defaults.</param>
    /// <param name="cancellationToken">Ends this request, and frees its place in the batch.</param>
    /// <exception cref="ArgumentException">
    /// The prompt is empty or longer than the model's context, its messages do not suit the model, or an option is out of range.
    /// </exception>
    /// <exception cref="NotSupportedException">An option or a message's content is not supported; the message names it.</exception>
    /// <exception cref="ObjectDisposedException">The client was disposed before the answer was complete.</exception>
    public async IAsyncEnumerable<ChatResponseUpdate> GetStreamingResponseAsync(
        IEnumerable<ChatMessage> messages, ChatOptions? options = null,
        [EnumeratorCancellation] CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(messages);
        options ??= new();
        GenerationOptions settings = ChatInput.ReadSettings(options, folder.Defaults, modelId);
        ChatRequest request = protocol.CreateRequest(messages, options, settings, cancellationToken);
        string id = Guid.NewGuid().ToString("N");
        DateTimeOffset created = TimeProvider.System.GetUtcNow();
        scheduler.Enqueue(request);
        await foreach (AIContent piece in request.ReadAsync().ConfigureAwait(false)) yield return CreateUpdate(piece, null);

        droppedContext.Check(request.Text, Logger);
        var usage = new UsageDetails { InputTokenCount = request.Text.PromptTokens, OutputTokenCount = request.Text.NewTokens };
        usage.TotalTokenCount = usage.InputTokenCount + usage.OutputTokenCount;
        yield return CreateUpdate(new UsageContent(usage), request.FinishReason);

        ChatResponseUpdate CreateUpdate(AIContent content, ChatFinishReason? reason) => new(ChatRole.Assistant, [content])
        {
            ResponseId = id,
            MessageId = id,
            ModelId = modelId,
            CreatedAt = created,
            FinishReason = reason,
        };
    }

    /// <summary>Returns this client or its <see cref="ChatClientMetadata"/>; null for any other type, or for a key.</summary>
    public object? GetService(Type serviceType, object? serviceKey = null)
    {
        ArgumentNullException.ThrowIfNull(serviceType);
        if (serviceKey is not null) return null;
        if (serviceType == typeof(ChatClientMetadata)) return new ChatClientMetadata("skein", defaultModelId: modelId);
        return serviceType.IsInstanceOfType(this) ? this : null;
    }

    /// <summary>Ends the unfinished requests with an <see cref="ObjectDisposedException"/>, and frees the model.</summary>
    public void Dispose() => scheduler.Dispose();
}
