using Skein.Data;

namespace Skein.Edge.Runtime;

/// <summary>A fixed number of rows, which is filled column by column, run, and may then be filled again. Not thread-safe.</summary>
/// <param name="rows">At least 1.</param>
internal abstract class InputBatch(int rows) : IDisposable
{
    private readonly List<UnusualValue>?[] unusual = new List<UnusualValue>?[rows];

    /// <summary>The number of the first row in messages.</summary>
    public long FirstRow { get; set; } = 1;

    /// <summary>Returns the elements of an input in row-major order; null if they are strings.</summary>
    public abstract Array? this[int input] { get; }

    /// <summary>Sets one row of an input of strings.</summary>
    public abstract void SetText(int input, int row, string text);

    /// <summary>Adds to the unusual values of a row, unless <paramref name="value"/> is null.</summary>
    public void Report(int row, UnusualValue? value)
    {
        if (value is not null) (unusual[row] ??= []).Add(value);
    }

    /// <summary>Forgets the unusual values, before the inputs are filled again.</summary>
    public void Reset() => Array.Clear(unusual);

    /// <exception cref="InvalidDataException">The model fails.</exception>
    public abstract void Run();

    /// <summary>Returns a row's result of the last <see cref="Run"/>.</summary>
    public abstract Prediction Result(int row);

    public abstract void Dispose();

    /// <summary>Returns the unusual values of a row; null if it has none.</summary>
    protected IReadOnlyList<UnusualValue>? UnusualOf(int row) => unusual[row];
}
