namespace Skein.Data.Prediction;

/// <summary>Compares the rows of one evaluation with those that the model was trained on. Rows are added from several threads.</summary>
internal interface IOverlapCheck
{
    /// <summary>Adds the input columns of scored rows.</summary>
    void Add(IReadOnlyList<Column> inputs);

    /// <summary>Adds the pixels of scored images, [n, height, width, channels].</summary>
    void Add(byte[] pixels);

    /// <summary>Returns a warning of trained rows, or a note that there may be some; null if there are none. Collective.</summary>
    /// <param name="data">The scored data.</param>
    /// <param name="rows">The number of scored rows; null if no split of the data could have been chosen.</param>
    /// <param name="ranks">The ranks that have divided the rows.</param>
    Notice? Conclude(string data, long? rows, ReadingGroup ranks);
}
