using Skein.Preprocessing.Csv;

namespace Skein.Edge.Serving;

/// <summary>The properties of a served model on which an application's code may rely, and which a later version must keep.</summary>
/// <remarks>
/// A later version must also keep any tokenizer, and the types that <c>Predict&lt;T&gt;</c> and <c>Run</c> have used. A BERT model can
/// replace a TF-IDF model of the same column.
/// </remarks>
/// <param name="Task">The task, as <c>model.json</c> spells it.</param>
/// <param name="Target">The column that the model predicts, or null.</param>
/// <param name="Labels">The classes. A later version may have more.</param>
/// <param name="Inputs">The columns or tensors that callers supply. A later version may need fewer.</param>
/// <param name="Rows">Describes how rows form series.</param>
/// <param name="Horizon">The steps of a forecast.</param>
internal sealed record ModelContract(
    string? Task, string? Target, IReadOnlyList<string> Labels, string[] Inputs, string Rows = "single rows", int Horizon = 0)
{
    /// <summary>Describes how a later version breaks this contract; null if it does not.</summary>
    public string? FindBreach(ModelContract next)
    {
        var supplied = new NameLookup(Inputs);
        string[] lost = [.. Labels.Except(next.Labels)], added = [.. next.Inputs.Where(input => supplied.IndexOf(input) < 0)];
        return next.Task != Task ? $"has the task '{next.Task}' instead of '{Task}'"
            : NameLookup.Simplify(next.Target ?? "") != NameLookup.Simplify(Target ?? "")
                ? $"predicts '{next.Target}' instead of '{Target}'"
            : next.Rows != Rows ? $"reads {next.Rows} instead of {Rows}"
            : next.Horizon < Horizon ? $"forecasts only {next.Horizon} of {Horizon} steps"
            : lost.Length > 0 ? $"lacks the classes {NameLookup.List(lost)}"
            : added.Length > 0 ? $"needs the new inputs {NameLookup.List(added)}"
            : null;
    }
}
