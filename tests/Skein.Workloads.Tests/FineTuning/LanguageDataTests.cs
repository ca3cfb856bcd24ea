using System.Text.RegularExpressions;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>Which tokens are learned from which data. The rows have single quotes for JSON's double ones.</summary>
public sealed class LanguageDataTests : IDisposable
{
    private const string Question = "{'role': 'user', 'content': 'q'}", Answer = "{'role': 'assistant', 'content': 'a'}";
    private const string Learned = "<u>user:q<end><u>assistant:«a<end>»";
    private const string Prompt = "{% if add_generation_prompt %}<u>assistant:{% endif %}";

    private readonly CharacterModel folder = new();

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData("{'conversations': [{'from': 'Human', 'value': 'q'}, {'from': 'gpt', 'value': 'a'}]}", Learned)]
    [InlineData("{'contents': [{'role': 'user', 'parts': [{'text': 'q'}]}, {'role': 'model', 'parts': [{'text': 'a'}]}]}", Learned)]
    [InlineData($"{{'messages': [{{'role': 'user', 'content': [{{'type': 'text', 'text': 'q'}}], 'name': null}}, {Answer}]}}", Learned)]
    [InlineData($"{{'text': [{Question}, {Answer}]}}", Learned)]
    [InlineData($"{{'prompt': 'q', 'completion': {Answer}}}", Learned)]
    [InlineData($"{{'prompt': 'q', 'chosen': [{Question}, {Answer}]}}", Learned)]
    [InlineData("{'instruction': 'q', 'input': '', 'output': 'a'}", Learned)]
    [InlineData("{'instruction': '<s><u>user:q<end><u>assistant:', 'output': 'a'}", Learned)]
    [InlineData($"{{'system': 's', 'messages': [{Question}, {Answer}]}}", $"<u>system:s<end>{Learned}")]
    [InlineData("{'instruction': 'q', 'context': 'c', 'response': 'a'}", "<u>user:q\n\nc<end><u>assistant:«a<end>»")]
    [InlineData("{'instruction': 'q', 'output': 'a', 'history': [['p', 'b']]}", $"<u>user:p<end><u>assistant:b<end>{Learned}")]
    [InlineData(
        $"{{'prompt': [{Question}], 'completion': [{{'role': 'cook'}}]}}", "<u>user:q<end><u>assistant:«[{\"role\": \"cook\"}]<end>»")]
    [InlineData("{'prompt': '<s>q', 'completion': 'a</s>'}", "<s>q«a</s>»")]
    [InlineData("{'text': '<s>a'}", "<s>«a</s>»")]
    [Trait("Tier", "Full")]
    public void The_usual_shapes_are_read_without_a_note(string row, string expected)
    {
        (string[] texts, string notes) = Read(row);
        Assert.Equal([expected], texts);
        Assert.Empty(notes);
    }

    [Fact]
    public void Arrays_and_the_lists_that_pandas_writes_are_messages_too()
    {
        string row = $"{{\n 'messages': [{Question},\n {Answer}]\n}}".Replace('\'', '"');
        string[] files =
            [folder.Write("a.json", $"[{row},", $"{row}]"), folder.Write("a.csv", "id,messages", $"1,\"[{Question}, {Answer}]\"")];
        Assert.Equal([Learned, Learned, Learned], files.SelectMany(file => CharacterModel.Read(folder.Create(), new(file)).Texts));
    }

    [Fact]
    public void Without_a_template_instructions_have_Alpacas_format() => Assert.Equal(
        ["<s>### Instruction:\nq\n\n### Input:\ni\n\n### Response:\n«a</s>»"],
        Read("{'instruction': 'q', 'input': 'i', 'output': 'a'}", template: null).Texts);

    [Theory]
    [InlineData("'weight': 0")]
    [InlineData("'train': false")]
    [InlineData("'training': false")]
    [InlineData("'masked': true")]
    [InlineData("'label': false")]
    [InlineData("'loss': false")]
    public void An_unwanted_answer_or_row_is_not_learned(string mark)
    {
        (string[] texts, string notes) = Read(
            $"{{'messages': [{Question}, {{'role': 'assistant', 'content': 'b', {mark}}}, {Question}, {Answer}]}}\n"
            + $"{{'messages': [{Question}, {Answer}], {mark}}}");
        Assert.Equal([$"<u>user:q<end><u>assistant:b<end>{Learned}"], texts);
        MessageAssert.Names("line 2…unwanted", notes);
    }

    [Theory]
    [InlineData("{'question': 'q', 'answer': 'a', 'context': 'c'}", "'context'…not used")]
    [InlineData($"{{'messages': [{{'role': 'user', 'content': 'q', 'file': 'f'}}, {Answer}]}}", "'file'…not used")]
    [InlineData($"{{'messages': [{Question}, {Answer}], 'tools': [{{'name': 'f'}}]}}", "does not use 'tools'")]
    [InlineData($"{{'messages': [{Question}, {{'role': 'assistant', 'content': 'a', 'reasoning': 'why'}}]}}", "leaves out…reasoning")]
    [InlineData("{'prompt': 'q', 'completion': '\\u00e9'}", "<unk>")]
    [InlineData($"{{'messages': [{Answer}, {Question}, {Answer}]}}", "first message…not learned")]
    public void Content_that_is_not_used_is_named(string row, string note) => MessageAssert.Names(note, Read(row).Notes);

    [Fact]
    public void An_answer_whose_tool_calls_the_template_leaves_out_is_refused()
    {
        const string Call = "{'role': 'assistant', 'tool_calls': [{'name': 'zz'}]}";
        InvalidDataException error = Assert.Throws<InvalidDataException>(() => Read($"{{'messages': [{Question}, {Call}, {Answer}]}}"));
        MessageAssert.Names("line 1…'tool_calls'…--chat-template…--skip-bad-rows", error.Message);
    }

    [Fact]
    public void A_role_that_the_template_skips_is_named() => MessageAssert.Names("leaves out…system", Read(
        $"{{'system': 'be brief', 'messages': [{Question}, {Answer}]}}",
        CharacterModel.ChatMl.Replace("in messages", "in messages if m.role != 'system'")).Notes);

    [Fact]
    public void Reasoning_that_the_template_cuts_is_learned_in_the_last_answer_and_named_in_the_others()
    {
        const string Thinking = "{'role': 'assistant', 'content': '<think>why</think>a'}";
        (string[] texts, string notes) = Read(
            $"{{'messages': [{Question}, {Thinking}, {Question}, {Thinking}]}}",
            CharacterModel.ChatMl.Replace("m.content", "m.content.split('</think>')[-1]"));
        Assert.Equal([$"{Learned}<u>user:q<end><u>assistant:«<think>why</think>a<end>»"], texts);
        MessageAssert.Names("warning…leaves out the reasoning", notes);
    }

    [Theory]
    [InlineData(
        "{% if add_generation_prompt or not loop.last %}<end>\n{% endif %}",
        "<u>user:q<end>\n<u>assistant:«a<end>»\n<u>user:q<end>\n<u>assistant:«a<end>»")]
    [InlineData("", "<u>user:q<u>assistant:«a<u>»user:q<u>assistant:«a<u>»")]
    public void The_last_answer_gets_the_token_that_ends_the_others(string closing, string expected) => Assert.Equal(
        [expected],
        Read($"{{'messages': [{Question}, {Answer}, {Question}, {Answer}]}}",
            $"{{% for m in messages %}}<u>{{{{ m.role }}}}:{{{{ m.content }}}}{closing}{{% endfor %}}{Prompt}").Texts);

    [Fact]
    public void A_template_without_special_tokens_ends_with_the_end_of_sequence() => Assert.Equal(
        ["user:q;assistant:«a;</s>»"],
        Read($"{{'messages': [{Question}, {Answer}]}}", "{% for m in messages %}{{ m.role }}:{{ m.content }};{% endfor %}"
            + "{% if add_generation_prompt %}assistant:{% endif %}").Texts);

    [Fact]
    public void A_prompt_keeps_the_tokens_that_it_has_alone()
    {
        (string[] texts, string notes) = Read("{'prompt': 'jam: ', 'completion': 'red'}");
        Assert.Equal(["<s>jam: «red</s>»"], texts);
        MessageAssert.Names("warning…merges", notes);
    }

    // OpenAI's format has the arguments as JSON text and no content.
    [Fact]
    public void Tool_calls_have_the_text_and_the_mask_of_apply_chat_template()
    {
        string file = folder.Write("a.jsonl", Expected.Field("tools", "row").GetRawText());
        (string[] texts, string notes) = CharacterModel.Read(folder.Create(Expected.Field("tools", "template").GetString()), new(file));
        Assert.Equal([Expected.Field("tools", "marked").GetString()!], texts);
        Assert.Empty(notes);
    }

    [Fact]
    public void Structs_lose_the_nulls_of_their_shared_schema_and_keep_empty_strings()
    {
        StructArray arguments = Struct(("x", Texts(null, "1", null)), ("y", Texts(null, null, "")));
        StructArray calls = Struct(("name", Texts(null, "f", "g")), ("arguments", arguments));
        StructArray turns =
            Struct(("role", Texts("user", "assistant", "assistant")), ("content", Texts("", null, null)), ("tool_calls", calls));
        StructArray tools = Struct(("x", Texts("s", null)), ("y", Texts(null, "t")));
        using RecordBatch batch = new RecordBatch.Builder().Append("messages", true, Row(turns)).Append("tools", true, Row(tools)).Build();
        using (var writer = new ArrowFileWriter(File.Create(folder.PathOf("a.arrow")), batch.Schema))
        {
            writer.WriteRecordBatch(batch);
            writer.WriteEnd();
        }

        Assert.Equal(
            ["""[{"x": "s"}, {"y": "t"}]<u>user:<end><u>assistant:«f{"x": "1"}<end>»<u>assistant:«g{"y": ""}<end>»"""],
            CharacterModel.Read(folder.Create("{{ tools | tojson }}" + CharacterModel.WithCalls), new(folder.PathOf("a.arrow"))).Texts);

        static StringArray Texts(params string?[] values) =>
            values.Aggregate(new StringArray.Builder(), static (all, one) => one is null ? all.AppendNull() : all.Append(one)).Build();

        // A struct is null where all its fields are.
        static StructArray Struct(params (string Name, IArrowArray Values)[] fields)
        {
            bool[] isValid = [.. Enumerable.Range(0, fields[0].Values.Length).Select(at => fields.Any(one => !one.Values.IsNull(at)))];
            return new(
                new StructType([.. fields.Select(static one => new Field(one.Name, one.Values.Data.DataType, nullable: true))]),
                isValid.Length, fields.Select(static one => one.Values), new ArrowBuffer.BitmapBuilder().AppendRange(isValid).Build(),
                isValid.Count(static valid => !valid));
        }

        static ListArray Row(StructArray items) => new(
            new ListType(items.Data.DataType), 1, new ArrowBuffer.Builder<int>().Append(0).Append(items.Length).Build(), items,
            ArrowBuffer.Empty);
    }

    [Fact]
    public void A_null_argument_in_JSON_is_kept_and_named()
    {
        (string[] texts, string notes) = Read(
            $"{{'messages': [{Question}, {{'role': 'assistant', 'tool_calls': [{{'name': 'f', 'arguments': {{'x': null}}}}]}}]}}",
            CharacterModel.WithCalls);
        Assert.Equal(["""<u>user:q<end><u>assistant:«f{"x": null}<end>»"""], texts);
        MessageAssert.Names("null arguments", notes);
    }

    [Fact]
    public async Task Packed_rows_hold_every_example_whole_with_its_own_positions()
    {
        string file = folder.Write("a.jsonl", [.. Enumerable.Range(0, 40).Select(static row =>
            $$"""{"prompt": "{{row}}", "completion": "{{new string('a', 1 + (row * 7 % 17))}}"}""")]);
        LanguageData data = new(file) { TestData = file };
        using TrainingData plain = await FineTuningWorkload.ForLanguageModel(folder.Create(), data).LoadAsync();
        using TrainingData packed =
            await FineTuningWorkload.ForLanguageModel(folder.Create(), data with { IsPacked = true }, new() { Context = 32 }).LoadAsync();
        using var scope = NewDisposeScope();

        List<string> found = [];
        (Tensor features, Tensor labels) = packed.Train.Gather([.. Enumerable.Range(0, packed.Train.Count).Select(row => (long)row)], CPU);
        long[] tokens = Values(features.select(1, 0));
        foreach ((long token, long position, long label) in tokens.Zip(Values(features.select(1, 1)), Values(labels)))
        {
            if (position == 0) found.Add("");
            found[^1] += $"{position}:{token}>{label} ";
        }

        IEnumerable<string> expected = Enumerable.Range(0, 40).Select(row => plain.Train.Gather([(long)row], CPU)).Select(static one =>
            string.Concat(Values(one.Features).Zip(Values(one.Labels)).Select(static (pair, at) => $"{at}:{pair.First}>{pair.Second} ")));
        // A row's padding counts its positions like one more example.
        Assert.Equal(expected.Order(), found.Where(static example => !Regex.IsMatch(example, @"^(\d+:0>-100 )+$")).Order());
        Assert.Equal(32, labels.shape[1]);
        Assert.InRange(found.Count - 40, 0, 31);

        static long[] Values(Tensor tensor) => [.. tensor.contiguous().data<long>()];
    }

    private (string[] Texts, string Notes) Read(string rows, string? template = CharacterModel.ChatMl) =>
        CharacterModel.Read(folder.Create(template), new(folder.Write("a.jsonl", rows.Replace('\'', '"'))));
}
