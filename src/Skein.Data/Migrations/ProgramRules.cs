using Skein.Core.Migrations;
using Skein.Data.Preprocessing;

namespace Skein.Data.Migrations;

/// <summary>Chooses the rules of a program's data: today's, unless the program resumes a run with <see cref="ResumedData"/>.</summary>
internal static class ProgramRules
{
    /// <summary>Returns the rules for images or language data.</summary>
    /// <exception cref="InvalidDataException">The variable has an invalid value.</exception>
    public static DataRuleSet Find()
    {
        ResumedData.IsUsed = true;
        string value = ResumedData.Value;
        if (value == ResumedData.Default || value.StartsWith(ResumedData.Unrecorded, StringComparison.Ordinal))
        {
            return DataRuleSet.OfPrograms;
        }

        return int.TryParse(value, out int version) && version is >= 1 and <= DataRuleSet.LatestVersion
            ? new(version)
            : throw new InvalidDataException($"{ResumedData.Variable} is '{value}': unset it, or copy it from the refused resume");
    }

    /// <summary>Returns the rules for a table.</summary>
    public static DataRuleSet FindForTable()
    {
        ResumedData.HasTable = true;
        return Find();
    }

    /// <summary>Prepares a table. A checkpoint's digest selects among all the rules that its program may have named. Collective.</summary>
    public static TableDraft Prepare(Table table, TableTask task, Func<Table, TableTask, TableDraft> prepare)
    {
        ArgumentNullException.ThrowIfNull(task);
        if (task.Rules is not null) return prepare(table, task);
        DataRuleSet usual = FindForTable();
        if (ResumedData.Value.StartsWith($"{ResumedData.Unrecorded}-", StringComparison.Ordinal))
        {
            if (TryPrepare(usual) is { } unnamed) return unnamed;
            for (int version = DataRuleSet.LatestVersion; version >= 1; version--)
            {
                if (TryPrepare(new(version)) is { } named) return named;
            }
        }

        return prepare(table, task with { Rules = usual });

        TableDraft? TryPrepare(DataRuleSet rules)
        {
            try
            {
                TableDraft draft = prepare(table, task with { Rules = rules });
                string digest = PreprocessingDigest.Of(draft.Preprocessor.ToJson(), draft.Preprocessor.Target);
                return ResumedData.OfUnrecorded(digest) == ResumedData.Value ? draft : null;
            }
            catch (InvalidDataException)
            {
                // Rules that refuse the table have not begun its run.
                return null;
            }
        }
    }

    /// <summary>Returns a table as some rules read it. A program that named none read it with the options as they were.</summary>
    public static Table Read(Table table, DataRuleSet rules) =>
        rules == DataRuleSet.OfPrograms ? table.Reopen(table.Options with { KeepsEarlierReadings = true }) : table.Under(rules);
}
