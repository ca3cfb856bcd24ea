using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Inference;

namespace Skein.Data.Preprocessing.Driver;

/// <summary>A table that is being prepared: its plan, and the results of the stages that have run. Each rank has its own.</summary>
/// <param name="plan">The plan.</param>
/// <param name="files">The undivided tables.</param>
/// <param name="share">This rank's training and validation rows.</param>
internal sealed class TableDraft(TablePlan plan, OpenedTables files, Table share)
{
    private readonly Dictionary<Type, object> results = [];

    public TablePlan Plan => plan;

    public OpenedTables Files { get; set; } = files;

    /// <summary>This rank's training and validation rows. Stages look up its columns, and leave reading it to the driver.</summary>
    public Table Table { get => Types.Table; set => Types = new(value, plan.Rules.ReadsFormatsAlike); }

    /// <summary>The statistics of <see cref="TablePass.Types"/>.</summary>
    public TypeSurvey Types { get; private set; } = new(share, plan.Rules.ReadsFormatsAlike);

    /// <summary>This rank's rows of the test data, read like the training data; or null.</summary>
    public Table? Test { get; set; }

    /// <summary>The <see cref="Test"/> data, unless a fold is scored in its place.</summary>
    public Table? ScoredTest => plan.Fold is null ? Test : null;

    public List<Notice> Notices { get; } = [.. files.Notices];

    /// <summary>The plan's roles, as the stages have adapted them to the table.</summary>
    public ColumnRoles Roles { get; set; } = plan.Roles with { Ignored = [.. ColumnRoles.SplitLists(plan.Roles.Ignored, share)] };

    /// <summary>The types of all columns but the ignored ones.</summary>
    public TableProfile Profile => Get<TableProfile>();

    /// <summary>The columns that the model may read. One that tells no training rows apart gets no encoder later.</summary>
    public IReadOnlyList<ColumnProfile> Inputs { get; set; } = [];

    /// <summary>The columns that a stage has left out, with a note of its own.</summary>
    public List<string> LeftOut { get; } = [];

    /// <summary>The requests for the weight, if there is one, and for the target.</summary>
    public IReadOnlyList<ColumnSpec> Labeling { get; set; } = [];

    /// <summary>The requests whose bad cells make a row bad: those of the <see cref="Inputs"/>, then the <see cref="Labeling"/>.</summary>
    public ColumnSpec[] Columns => [.. Inputs.Select(static input => input.ToSpec()), .. Labeling];

    public Target Target => Get<Target>();

    /// <summary>The number of rows of each class on all ranks; one entry for a regression.</summary>
    public long[] ClassRows { get; set; } = [];

    /// <summary>The share of rows to hold out if the plan gives none, where a stage has chosen one from the data; or null.</summary>
    public double? DefaultShare { get; set; }

    public TableSplit Split => Get<TableSplit>();

    public TablePreprocessor Preprocessor => Get<TablePreprocessor>();

    /// <summary>Removes columns from the <see cref="Inputs"/>, and tells the user why. It must precede the pass over the labels.</summary>
    public void LeaveOut(string[] columns, string note)
    {
        Inputs = [.. Inputs.ExceptBy(columns, static input => input.Name)];
        LeftOut.AddRange(columns);
        Notices.Add(NoticeCode.UnusedColumn, note);
    }

    /// <summary>Stores a stage's result for later stages, in place of any earlier result of the same type.</summary>
    public void Set<T>(T result)
        where T : class => results[typeof(T)] = result;

    /// <summary>Returns the result of an earlier stage, or null if there is none.</summary>
    public T? Find<T>()
        where T : class => (T?)results.GetValueOrDefault(typeof(T));

    /// <summary>Returns the result of a stage that must have run.</summary>
    public T Get<T>()
        where T : class => Find<T>() ?? throw new InvalidOperationException($"no earlier stage has set the {typeof(T).Name}");

    /// <summary>Frees a large result that no later stage needs.</summary>
    public void Remove<T>() => results.Remove(typeof(T));

    /// <summary>Frees the parsed columns. Later passes read the files again.</summary>
    public void Release()
    {
        Table.Release();
        Test?.Release();
    }
}
