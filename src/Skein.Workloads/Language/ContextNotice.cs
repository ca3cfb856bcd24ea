using Microsoft.Extensions.Logging;

namespace Skein.Workloads.Language;

/// <summary>Says once that a generated text has outgrown the model's context. Thread-safe.</summary>
/// <param name="context">The model's context length.</param>
internal sealed class ContextNotice(int context)
{
    private Notice? raised;

    /// <summary>The notice; null until a text has outgrown the context.</summary>
    public Notice? Raised => raised;

    /// <summary>Returns the notice's text for a context length.</summary>
    public static string Describe(int context) =>
        $"the text has outgrown the model's context of {context:N0} tokens, so the model no longer saw its start: shorten the prompt, or "
        + "generate fewer tokens";

    /// <summary>Checks a finished text.</summary>
    /// <param name="text">The text.</param>
    /// <param name="logger">Receives the notice; null for standard error.</param>
    public void Check(GeneratedSequence text, ILogger? logger)
    {
        if (!text.HasOutgrown(context)) return;
        var notice = new Notice(NoticeCode.DroppedContext, Describe(context));
        if (Interlocked.CompareExchange(ref raised, notice, null) is not null) return;
        if (logger is null) NoticeLog.Raise(notice);
        else logger.LogWarning("{Text}", notice.Text);
    }
}
