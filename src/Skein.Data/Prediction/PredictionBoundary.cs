namespace Skein.Data.Prediction;

/// <summary>The <see cref="LibraryBoundary"/> of the calls that take <see cref="PredictionOptions"/>.</summary>
internal static class PredictionBoundary
{
    private static readonly LibraryBoundary Boundary = new(static () => [.. ListOwn(), .. ListOfTraining()]);

    /// <summary>Lists the options by which messages say how a model was trained. <c>JobSpec</c> is in a package above this one.</summary>
    public static IEnumerable<OptionProperty> ListOfTraining() =>
    [
        new("--column", "JobSpec.Columns", typeof(IReadOnlyList<string>)),
        new("--factors", "JobSpec.Factors", typeof(int)),
        new("--frequency", "JobSpec.Frequency", typeof(string)),
        new("--group-column", "JobSpec.GroupColumn", typeof(string)),
        new("--horizon", "JobSpec.Horizon", typeof(int)),
        new("--ignore", "JobSpec.Ignore", typeof(IReadOnlyList<string>)),
        new("--init-from", "JobSpec.InitFrom", typeof(string)),
        new("--local-data", "JobSpec.LocalData", typeof(bool)),
        new("--model", "JobSpec.Model", typeof(string)),
        new("--task", "JobSpec.Task", typeof(string)),
        new("--time-column", "JobSpec.TimeColumn", typeof(string)),
        new("--trees", "JobSpec.Trees", typeof(int)),
        new("--window", "JobSpec.Window", typeof(int)),
    ];

    /// <summary>Calls <paramref name="work"/> with options that reword its notices.</summary>
    public static T Run<T>(PredictionOptions? options, Func<PredictionOptions, T> work) => Boundary.Run(reword =>
    {
        options ??= new();
        T result = work(options with
        {
            Notice = options.Notice is { } show ? text => show(reword(text)) : null,
            NoticeRaised = options.NoticeRaised is { } raise ? notice => raise(notice with { Text = reword(notice.Text) }) : null,
        });
        if (result is TaskScore score)
        {
            score.Doubts = score.Doubts.Reword(reword);
            score.Note = score.Note is { } note ? reword(note) : null;
        }

        return result;
    });

    private static IEnumerable<OptionProperty> ListOwn() =>
        [.. OptionProperty.ListOf<PredictionOptions>(), .. OptionProperty.ListOf<TableOptions>("Table.")];
}
