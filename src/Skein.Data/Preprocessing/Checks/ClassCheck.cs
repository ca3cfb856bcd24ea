using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing.Checks;

/// <summary>Warns of classes that may be two spellings of one, or that have a single row.</summary>
internal sealed class ClassCheck : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        Target target = draft.Target;
        IGrouping<string, string>? alike = target.Labels
            .Where(static label => label.Length > 1)
            .GroupBy(LabelLookup.MeaningOf)
            .FirstOrDefault(static spellings => spellings.Count() > 1);
        if (alike is not null)
        {
            draft.Notices.Add(
                NoticeCode.SuspectLabels, $"the labels '{alike.First()}' and '{alike.Last()}' are separate classes, but may mean the same");
        }

        string[] single = [.. target.Labels.Where((_, label) => draft.ClassRows[label] == 1)];
        if (single is []) return;
        draft.Notices.Add(NoticeCode.RareClass,
            $"{Plural.Count(single.Length, "class")} of '{target.Name}' {Plural.Choose(single.Length, "has", "have")} only one row, "
            + $"such as '{single[0]}'");
    }
}
