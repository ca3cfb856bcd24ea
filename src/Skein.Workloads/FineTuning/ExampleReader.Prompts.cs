using Skein.Data;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.FineTuning;

/// <summary>Reads rows as prompts to answer. They take the path of training rows, so a model sees them as in training.</summary>
internal sealed partial class ExampleReader
{
    // Stands in for a missing answer, which is cut off again after parsing.
    private const string AnyAnswer = "\uE000";

    /// <summary>The columns that a row may be parsed from, as the table spells them.</summary>
    public string[] Columns => [.. names.Concat(OptionalColumns).Select(table.FindColumn).OfType<string>().Distinct()];

    /// <summary>Whether the table lacks the column of the answers.</summary>
    public bool LacksAnswers => table.FindColumn(names[^1]) is null;

    /// <summary>Like <see cref="Open"/>, but the table needs no column of answers. Collective.</summary>
    /// <param name="table">This rank's rows.</param>
    /// <param name="hasTemplate">Whether instructions can become conversations.</param>
    /// <param name="prefersTemplate">Whether prompts and completions do so too.</param>
    /// <param name="trained">The format of the model's training data; null if it is unknown.</param>
    /// <exception cref="InvalidDataException">The table has no column of prompts.</exception>
    public static ExampleReader OpenPrompts(Table table, bool hasTemplate, bool prefersTemplate, string? trained)
    {
        (string format, string[] names) = FindLayout(table, trained);
        // 'prompt' and 'question' belong to two formats, which only the answer's name tells apart. The model knows which one it learned.
        bool isAmbiguous = Layouts.Any(layout => layout.Format == Completions && layout.Columns[0] == names[0]) && names.Length == 2;
        if (isAmbiguous && trained == Completions) format = Completions;
        if (isAmbiguous && (prefersTemplate || trained is Instructions or Chat)) format = Instructions;
        return new(table, hasTemplate, format, names);
    }

    /// <summary>Parses a row, and separates its prompt from its answer.</summary>
    /// <param name="stored">Returns the row's cell in one of the <see cref="Columns"/>.</param>
    /// <param name="isScored">Whether the row must be fit for training. Otherwise its prompt and its answer may be missing.</param>
    /// <returns>The prompt is null if it is empty. The answer is null unless the row ends with a text that training would learn.</returns>
    /// <exception cref="FormatException">The row is bad.</exception>
    public (Example? Prompt, string? Answer) ParsePrompt(Func<string, string?> stored, bool isScored)
    {
        bool isWanted = ExcludedBy(Cell) is null;
        if (!isScored && Use(names[0]) is null) return (null, null);
        (Example? prompt, string? answer) = Separate(Parse(Use));
        return (prompt, isWanted ? answer : null);

        string? Cell(string name) => table.FindColumn(name) is { } column ? stored(column) : null;

        string? Use(string name)
        {
            if (table.FindColumn(name) is { } column) used.Add(column);
            if (Cell(name) is [_, ..] text) return WithoutPadding(name, text);
            return !isScored && names is [_, var ofAnswer] && name == ofAnswer ? AnyAnswer : null;
        }
    }

    private static (Example? Prompt, string? Answer) Separate(Example example)
    {
        if (example is CompletionExample pair) return (pair, pair.Completion);
        if (example is not Conversation chat) return (example, null);
        Turn? answer = chat.Turns is [.., { Role: Turn.Assistant } last] ? last : null;
        Turn[] earlier = [.. chat.Turns.SkipLast(answer is null ? 0 : 1)];
        bool isText = answer is { IsLearned: true, Calls.Count: 0 };
        return (earlier is [] ? null : chat with { Turns = earlier }, isText ? answer!.Content : null);
    }

    private static (string Format, string[] Columns) FindLayout(Table table, string? trained)
    {
        if (Array.Find(Layouts, layout => layout.Columns.All(Has)) is { Columns: not null } whole) return whole;
        (string Format, string[] Columns)[] halves = [.. Layouts.Where(layout => Has(layout.Columns[0]))];
        string[] withMessages = table.Group.Run(() => FindMessages(table)).FirstOrDefault(static columns => columns is not null) ?? [];
        // A column such as 'prompt' may hold messages too, and then keeps its format's other columns.
        string? messages = withMessages.Except(halves.Select(half => table.GetColumn(half.Columns[0]))).FirstOrDefault();
        if (messages is not null && (halves is [] || trained is null or Chat)) return (Chat, [messages]);
        if (Has(Text) && (halves is [] || trained == Documents)) return (Documents, [Text]);
        if (halves is [])
        {
            throw new InvalidDataException(
                "a language model answers the column 'messages', 'prompt' or 'instruction', or continues 'text', "
                + $"but {table.Name} has {NameLookup.List(table.ColumnNames)}: rename the column of the prompts");
        }

        return halves.FirstOrDefault(half => half.Format == trained, halves[0]);

        bool Has(string name) => table.FindColumn(name) is not null;
    }
}
