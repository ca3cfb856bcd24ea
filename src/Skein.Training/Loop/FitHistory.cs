using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The fits of a trainer that have ended. A resumed program calls them again, and the position alone does not tell where one that ended
/// early, by its patience or its most steps, made way for the next.
/// </summary>
internal sealed class FitHistory
{
    /// <summary>The kind of state that it is.</summary>
    public const string Kind = StateKinds.Fits;

    private const int NumbersPerFit = 2 + TrainingPosition.Numbers;

    private readonly List<EndedFit> fits = [];

    // Those after them are of the run that this one resumes.
    private int calledFits;

    // A state saved between two fits resumes the first of them with no steps left, which rebuilds its report.
    private bool isLastOpen;

    /// <summary>True if the resumed run had ended more fits than this one has called.</summary>
    public bool HasFitsToSkip => calledFits < fits.Count;

    /// <summary>Counts a fit that has ended.</summary>
    public void Add(EndedFit fit)
    {
        fits.Add(fit);
        calledFits++;
        isLastOpen = true;
    }

    /// <summary>Counts a fit that the resumed run had ended already, and returns it; null if it is to be made.</summary>
    /// <param name="epochs">What it is called for. With another number it is another program, whose fits go by the position.</param>
    public EndedFit? TrySkip(int epochs)
    {
        isLastOpen = false;
        if (HasFitsToSkip && fits[calledFits].Epochs == epochs) return fits[calledFits++];
        fits.RemoveRange(calledFits, fits.Count - calledFits);
        return null;
    }

    /// <summary>Returns a row of numbers for each; nothing in the first fit.</summary>
    public IEnumerable<StateTensor> State()
    {
        int count = fits.Count - (isLastOpen ? 1 : 0);
        if (count == 0) yield break;
        long[] rows = [.. fits.Take(count).SelectMany(static fit => (long[])[fit.Epochs, (long)fit.Reason, .. fit.End.ToNumbers()])];
        yield return StateTensor.Whole(Kind, tensor(rows, [count, NumbersPerFit]));
    }

    /// <summary>Takes what <see cref="State"/> told, unless a fit has been called before.</summary>
    public void Restore(TrainingState saved)
    {
        if (calledFits > 0) return;
        fits.AddRange(saved.Numbers(Kind).Chunk(NumbersPerFit).Select(static row =>
            new EndedFit(checked((int)row[0]), (FitEnd)row[1], TrainingPosition.OfNumbers(row.AsSpan(2)))));
    }
}

/// <summary>A fit that has ended as it was to.</summary>
/// <param name="Epochs">What it was called for.</param>
/// <param name="Reason">What ended it.</param>
/// <param name="End">Where the next one begins.</param>
internal readonly record struct EndedFit(int Epochs, FitEnd Reason, TrainingPosition End);
