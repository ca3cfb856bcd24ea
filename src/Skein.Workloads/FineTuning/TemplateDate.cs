using System.Globalization;
using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>The date that a template such as Llama 3.2's writes into examples. A run stores it, to resume on the same tokens.</summary>
internal static class TemplateDate
{
    private const string Name = "template-date", Format = "yyyy-MM-dd";

    /// <summary>Returns the run's date; null if its template writes none. Collective, since hosts may be in several time zones.</summary>
    /// <exception cref="ArgumentException">The stored value is not a date.</exception>
    public static DateOnly? Choose(PretrainedModel model, string? ownTemplate, FineTuningOptions options)
    {
        string sources = ownTemplate ?? PromptFormat.FindChatTemplate(model) + model.Tokenizer.ToolTemplate;
        if (!sources.Contains(JinjaFunctions.Today, StringComparison.Ordinal)) return null;
        string local = options.Resolved?.Find(Name) ?? ChatTemplate.Today.ToString(Format, CultureInfo.InvariantCulture);
        string agreed = options.Corpus.Group.AllGather(local)[0];
        options.Resolved?.Record(Name, agreed);
        return DateOnly.TryParseExact(agreed, Format, CultureInfo.InvariantCulture, DateTimeStyles.None, out DateOnly date)
            ? date
            : throw new ArgumentException($"'resolved' has the invalid value {Name}={agreed}: write a date such as 2026-01-31");
    }
}
