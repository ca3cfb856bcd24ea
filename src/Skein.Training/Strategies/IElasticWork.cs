namespace Skein.Training.Strategies;

/// <summary>
/// The part of an <see cref="IStepQueue"/> that lets workers join and leave during a fit. A chunk is the samples of one worker's step. The
/// chunks of a lost worker are reassigned to the others, and each chunk is still applied only once.
/// </summary>
internal interface IElasticWork
{
    /// <summary>Whether the fit continues without this worker, so that its cancellation must not stop the others.</summary>
    bool IsDispensable { get; }

    /// <summary>Joins the running fit. Returns this worker's first step, which is 0 unless it joins late.</summary>
    long Join();

    /// <summary>Declares the chunk that the next step trains, so that a chunk that is trained twice is applied only once.</summary>
    void BeginChunk(long chunk);

    /// <summary>Returns the chunks before a step that this worker takes over from the workers that are known to be lost.</summary>
    long[] Adopt(long step);

    /// <summary>Like <see cref="Adopt"/>, but first waits until every worker has reached the step or is lost. Collective.</summary>
    long[] AdoptAll(long step);
}
