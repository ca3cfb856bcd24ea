namespace Skein.Data.Prediction;

/// <summary>Compares the rows of one evaluation with those that the model was trained on. Rows are added from several threads.</summary>
internal interface IOverlapCheck
{
    /// <summary>Whether the rows are being scored again, without those that the model was trained on.</summary>
    bool LeavesOutTrained { get; }

    /// <summary>Adds the input columns of scored rows. Returns whether the model was trained on each; empty if that is unknown.</summary>
    bool[] Add(IReadOnlyList<Column> inputs);

    /// <summary>Adds the pixels of scored images, [n, height, width, channels], and returns the same for them.</summary>
    bool[] Add(byte[] pixels);

    /// <summary>
    /// Turns <see cref="LeavesOutTrained"/> on if many of the added rows were trained on, and all of those are known. Returns a note that
    /// says so, or else null. Collective.
    /// </summary>
    /// <exception cref="InvalidDataException">The data is that of the training, and no other rows can be found in it.</exception>
    Notice? StartLeavingOut(string data, ReadingGroup ranks);

    /// <summary>Returns a warning of trained rows, or a note that there may be some; null if there are none. Collective.</summary>
    /// <param name="data">The scored data.</param>
    /// <param name="rows">The number of scored rows; null if no split of the data could have been chosen.</param>
    /// <param name="ranks">The ranks that have divided the rows.</param>
    Notice? Conclude(string data, long? rows, ReadingGroup ranks);
}
