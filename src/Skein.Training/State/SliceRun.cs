namespace Skein.Training.State;

/// <summary>Elements that follow one another both in the whole tensor and in what a rank holds of it.</summary>
/// <param name="Whole">The first one's place in the whole tensor.</param>
/// <param name="Own">Its place in what the rank holds.</param>
/// <param name="Count">How many there are.</param>
internal readonly record struct SliceRun(long Whole, long Own, long Count);
