using Skein.Data.Migrations;
using Skein.Workloads.Language;

namespace Skein.Workloads.Migrations;

/// <summary>Chooses how the workload <c>language-model</c> splits its text. Up to 0.6.0, it always held out the end.</summary>
internal static class NamedTextRules
{
    /// <summary>The version for a text in memory. A federation's state does not tell how its parties have split one.</summary>
    public static int InMemory => DataRuleSet.OfNamedWorkloads.Version;

    /// <summary>Returns today's rules for a new run on the user's text. The Bible has a fixed test split, like any built-in data.</summary>
    public static DataRuleSet Find(LanguageOptions language, TaskOptions job) =>
        language.TextFile is null || job.Rules.IsOlderThanLatest ? DataRuleSet.OfNamedWorkloads : job.Rules;
}
